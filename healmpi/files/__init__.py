"""Safe ways to read, lock and replace files.

    atomic        replaces a file, so that readers see all of the old contents or all of the new
    locks         advisory locks between processes
    nesting       refuses input that is too large or nested too deeply to parse
    standard_streams  keeps a full disk or a closed pipe from ending a command
    text_tables/  reads csv and its kin, as people save them

The analysis loads this folder as `healmpi_analysis.files`, so it imports nothing of healmpi.
"""
