"""Tables in text files, as people save them: for data, fault traces and network profiles."""
