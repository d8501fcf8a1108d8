"""The parts of the callbacks for Lightning and the Hugging Face Trainer.

training.py                the peer of one training, its plan, and where it begins
position.py                how far a site is in its data
reseeding.py               gives a peer its own order of samples and its own noise
lightning_names.py         Lightning's classes, under either name of its package
lightning_data.py          begins Lightning's epochs at the site's position
transformers_data.py       does so for the Trainer
schedule.py                what both trainers need to follow the team
lightning_schedule.py      keeps Lightning's learning rates and `max_steps` at the team's step
transformers_schedule.py   keeps the Trainer's `global_step` at the team's step
transformers_notes.py      keeps its best checkpoint and early stopping over a restart
transformers_best.py       gives all sites one best model
reporting.py               the figures for the peer's log, and why a site ends before its team
"""
