"""The rule of `heal-fast`: each hub averages one slice of all models, while the nodes train on.

rule        when a node trains and sends
client      a node's own model and its copy of the global one
hub         the average of a slice, and its outer step
probes      how a node measures its link
"""
