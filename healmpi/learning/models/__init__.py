"""The shipped models, one file each; files of weights; and the flat vector of parameters."""
