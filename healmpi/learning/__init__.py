"""Machine learning: models, tasks and training."""
