"""The figure that `plot` returns."""

from typing import Any

import matplotlib.pyplot as plt
from matplotlib.figure import Figure


class _ForPapers(Figure):
    """A figure whose PDF publishers accept, and that a notebook shows only once."""

    def savefig(self, *arguments: Any, **options: Any) -> None:
        with plt.rc_context({"pdf.fonttype": 42}):  # many refuse Type 3 fonts
            super().savefig(*arguments, **options)

    def _repr_mimebundle_(self, **formats: Any) -> dict[str, Any]:
        if "inline" in plt.get_backend():
            plt.close(self)
        return {}  # the backend adds the picture


def new_figure() -> Figure:
    """An empty figure, which `plt.show()` shows."""
    return plt.figure(FigureClass=_ForPapers, layout="constrained")
