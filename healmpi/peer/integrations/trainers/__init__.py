"""The parts of the callbacks for Lightning and the Hugging Face Trainer.

training.py                the peer of one training, its plan, and where it begins
position.py                how far a site is in its data
lightning_names.py         Lightning's classes, under either name of its package
lightning_counters.py      reads and sets the counters of its loops
lightning_loop.py          runs its epochs at the team's pace
lightning_manual.py        keeps the pace of a module that steps its optimizers itself
lightning_data.py          the site's passes over its loader
lightning_monitors.py      keeps its best checkpoints and early stopping over a restart
lightning_files.py         lets one site write in each of its folders
lightning_best.py          gives all sites one best checkpoint
transformers_data.py       begins the Trainer's epochs at the site's position
schedule.py                what both trainers need to follow the team
transformers_schedule.py   keeps the Trainer's `global_step` at the team's step
transformers_notes.py      keeps its best checkpoint and early stopping over a restart
transformers_files.py      lets one site write in its folder, and one push
output_folder.py           keeps the sites on one disk out of each other's files
reporting.py               the figures for the peer's log
"""
