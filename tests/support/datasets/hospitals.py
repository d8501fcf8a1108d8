"""Tables of made-up hospitals, for tests of `data.local`."""

from pathlib import Path

import numpy as np

SIZES = {"Aachen": 50, "Bonn": 90, "Kiel": 35, "Mainz": 70, "Ulm": 41}


def table(name: str, size: int = 0) -> str:
    """The csv file of a hospital. Kiel lacks a class and a ward, and all differ in their ages."""
    rng = np.random.default_rng([*name.encode()])
    size, kinds = size or SIZES[name], 2 if name == "Kiel" else 3
    risks = rng.integers(kinds, size=size)
    ages = 40 + 3 * len(name) + 6 * risks + rng.normal(0, 5, size)
    pulses = 70 - 4 * risks + rng.normal(0, 6, size)
    wards = rng.integers(kinds, size=size)
    lines = (
        f"{age:.2f},{pulse:.1f},{('east', 'west', 'north')[ward]},{('low', 'mid', 'high')[risk]}\n"
        for age, pulse, ward, risk in zip(ages, pulses, wards, risks, strict=True)
    )
    return "age,pulse,ward,label\n" + "".join(lines)


def write(folder: Path, *names: str) -> Path:
    """Create a folder with the files of these hospitals."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in names:
        (folder / f"{name}.csv").write_text(table(name))
    return folder
