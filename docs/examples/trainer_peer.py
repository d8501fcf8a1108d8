"""Fine-tunes a language model on a text file with the Hugging Face Trainer, as one peer.

Start it on each machine with python, or with torchrun for several processes. The same command
continues the training after a stop.
"""

import argparse
from pathlib import Path

import peft
import torch
import transformers

from healmpi.peer.integrations.transformers import PeerCallback


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", help="its name on the Hugging Face Hub, or its folder")
    parser.add_argument("text", type=Path, help="the text file")
    parser.add_argument("output", type=Path, help="the folder for the trained model")
    parser.add_argument("--lora", type=int, help="train only adapters of this rank")
    parser.add_argument("--tokens", type=int, default=128, help="length of a sample")
    parser.add_argument("--batch", type=int, default=8, help="samples of a process in a step")
    parser.add_argument("--rate", type=float, default=5e-5, help="the first learning rate")
    parser.add_argument("--steps", type=int, default=1000, help="of all peers together")
    parser.add_argument("--seed", type=int, default=42)
    parser.add_argument("--listen", help="HOST:PORT of this peer")
    parser.add_argument("--join", nargs="+", help="HOST:PORT of other peers")
    parser.add_argument("--alone", action="store_true", help="train without a team, to compare")
    args = parser.parse_args()

    transformers.set_seed(args.seed)
    tokenizer = transformers.AutoTokenizer.from_pretrained(args.model)
    tokens = tokenizer(args.text.read_text(encoding="utf-8"), verbose=False).input_ids
    samples = torch.tensor(tokens).unfold(0, args.tokens, args.tokens)
    model = transformers.AutoModelForCausalLM.from_pretrained(args.model)
    if args.lora:
        adapters = peft.LoraConfig(r=args.lora, target_modules="all-linear", task_type="CAUSAL_LM")
        model = peft.get_peft_model(model, adapters)

    callback = PeerCallback(
        listen=args.listen,
        join=args.join,
        key="team.key",
        checkpoint=args.output / "team",
        log=args.output / "peer.h5",
    )
    trainer = transformers.Trainer(
        model,
        transformers.TrainingArguments(
            str(args.output),
            max_steps=args.steps,
            per_device_train_batch_size=args.batch,
            learning_rate=args.rate,
            logging_steps=1,
            seed=args.seed,
            use_cpu=not torch.accelerator.is_available(),  # or the processes would not meet
        ),
        train_dataset=[{"input_ids": sample, "labels": sample} for sample in samples],
        processing_class=tokenizer,
        data_collator=transformers.default_data_collator,
        callbacks=[] if args.alone else [callback],
    )
    trainer.train()
    trainer.save_model()


if __name__ == "__main__":
    main()
