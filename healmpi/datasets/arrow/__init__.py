"""Tables whose columns have types, in any format, as tables of Apache Arrow.

pyarrow and the other libraries are extras, so they are imported when they are needed.
"""
