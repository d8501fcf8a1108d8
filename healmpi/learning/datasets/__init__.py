"""The shipped data sets and the readers of users' files. `data.dataset` selects one."""

from healmpi import earlier

__getattr__ = earlier.attributes_of(__name__)
