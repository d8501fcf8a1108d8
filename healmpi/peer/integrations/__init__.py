"""Peers inside DDP, FSDP, Lightning and the Hugging Face Trainer.

A site is a process group whose ranks together are one peer, like a replica group of torchft.

site.py           a site's counterpart of session.py
sites/            reads and loads a site's replicated or sharded model as one vector
lightning.py      the callback for Lightning
transformers.py   the callback for the Hugging Face Trainer
trainers/         the parts of these two: seeds, schedules and reports
"""
