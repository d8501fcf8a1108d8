"""Pretrained Hugging Face language models. model.py is the model."""
