"""The simulated world: profiles of networks, their links, and the machines of the nodes."""
