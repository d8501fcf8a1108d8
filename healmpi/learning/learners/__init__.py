"""Learners: they train and evaluate the models of the nodes of a rank."""
