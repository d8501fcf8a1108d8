"""Peers inside DDP, FSDP, Lightning and the Hugging Face Trainer."""
