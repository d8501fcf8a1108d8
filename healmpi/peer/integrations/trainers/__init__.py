"""The parts of the callbacks for Lightning and the Hugging Face Trainer.

reseeding.py               gives a peer its own order of samples and its own noise
lightning_data.py          does so for the loaders that Lightning has already begun
schedule.py                what both trainers need to follow the team
lightning_schedule.py      keeps Lightning's learning rates and its end at the team's progress
transformers_schedule.py   keeps the Trainer's `global_step` at the team's progress
reporting.py               the figures for the peer's log, and the warning after an early stop
"""
