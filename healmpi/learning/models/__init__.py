"""The shipped models, one file each; files of weights; and the flat vector of parameters."""

from healmpi import earlier

__getattr__ = earlier.attributes_of(__name__)
