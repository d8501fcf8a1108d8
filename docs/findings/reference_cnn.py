"""The network of Li et al. (arXiv 2102.02079), for fedavg_reference.toml: LeNet5 without padding."""

from torch import Tensor, channels_last, nn


class ReferenceCnn(nn.Module):
    """Takes pixels from 0 to 255, float32 [batch, 1, 28, 28]; returns float32 [batch, classes]."""

    def __init__(self, input_shape: tuple[int, ...], classes: int):
        super().__init__()
        self.layers = nn.Sequential(
            nn.Conv2d(input_shape[0], 6, 5),
            nn.MaxPool2d(2),
            nn.ReLU(),
            nn.Conv2d(6, 16, 5),
            nn.MaxPool2d(2),
            nn.ReLU(),
            nn.Flatten(),
            nn.Linear(256, 120),
            nn.ReLU(),
            nn.Linear(120, 84),
            nn.ReLU(),
            nn.Linear(84, classes),
        )

    def forward(self, pixels: Tensor) -> Tensor:
        scaled = pixels / 255
        return self.layers(scaled.to(memory_format=channels_last))  # faster on a CPU
