"""Fine-tunes a language model on a text file with the Hugging Face Trainer, as one peer.

Start it with python, or with torchrun for several processes.
"""

import argparse
from pathlib import Path

import torch
import transformers

from healmpi.peer.integrations.transformers import PeerCallback


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", help="its name on the Hugging Face Hub, or its folder")
    parser.add_argument("text", type=Path, help="the text file")
    parser.add_argument("output", help="the folder for the trained model")
    parser.add_argument("--tokens", type=int, default=128, help="length of a sample")
    parser.add_argument("--steps", type=int, default=1000)
    parser.add_argument("--listen", help="HOST:PORT of this peer")
    parser.add_argument("--join", nargs="+", help="HOST:PORT of running peers")
    args = parser.parse_args()

    tokenizer = transformers.AutoTokenizer.from_pretrained(args.model)
    tokens = torch.tensor(tokenizer(args.text.read_text(encoding="utf-8")).input_ids)
    samples = tokens.unfold(0, args.tokens, args.tokens)
    trainer = transformers.Trainer(
        transformers.AutoModelForCausalLM.from_pretrained(args.model),
        transformers.TrainingArguments(
            args.output,
            max_steps=args.steps,
            use_cpu=not torch.accelerator.is_available(),  # or the processes would not meet
        ),
        train_dataset=[{"input_ids": sample, "labels": sample} for sample in samples],
        processing_class=tokenizer,
        data_collator=transformers.default_data_collator,
        callbacks=[PeerCallback(listen=args.listen, join=args.join, key="team.key")],
    )
    trainer.train()
    trainer.save_model()


if __name__ == "__main__":
    main()
