"""The parts of class_c_share.py and class_c_simgrid.py."""
