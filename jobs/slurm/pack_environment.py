"""Packs the Python that runs this file into an archive that works in another folder.

    python jobs/slurm/pack_environment.py ARCHIVE.tar FOLDER

Once the archive is unpacked in FOLDER, that has:

    python        a script that starts the copy
    environment/  the virtual or conda environment
    interpreter/  the Python on which a virtual environment is based, unless it is the system's
    source/       healmpi, if it is not in the environment, as in a checkout

Other packages outside the environment, such as those on PYTHONPATH, are not copied.
"""

import io
import os
import shlex
import sys
import sysconfig
import tarfile
from collections.abc import Collection
from pathlib import Path

from healmpi.cli import job_scripts
from healmpi.results.commit import PACKAGE, STAMP, commit

ENVIRONMENT = Path(sys.prefix).resolve()
BASE = Path(sys.base_prefix).resolve()
SYSTEM = Path("/usr")


def pack(archive: tarfile.TarFile, folder: Path) -> None:
    """Add everything to the archive. folder: where it will be unpacked."""
    add_folder(archive, ENVIRONMENT, Path("environment"))
    if BASE not in (ENVIRONMENT, SYSTEM):
        add_interpreter(archive, folder)
    if not PACKAGE.is_relative_to(ENVIRONMENT):
        add_source(archive)

    # `python -m` would search the working folder first, and find the checkout's healmpi there. It
    # is searched last instead, for the user's own modules.
    packages = Path(sysconfig.get_path("purelib")).resolve().relative_to(ENVIRONMENT)
    add_text(archive, "environment" / packages / "~working-folder.pth", f"{Path.cwd()}\n")
    source = shlex.quote(str(folder / "source"))
    python = shlex.quote(str(folder / "environment/bin/python"))
    script = [
        "#!/bin/sh",
        f'export PYTHONSAFEPATH=1 PYTHONPATH={source}"${{PYTHONPATH:+:$PYTHONPATH}}"',
        f'exec {python} "$@"',
    ]
    add_text(archive, Path("python"), "\n".join(script) + "\n")


def add_interpreter(archive: tarfile.TarFile, folder: Path) -> None:
    """Add the base of a virtual environment, with its standard library, and make the copy use it.

    Of two members of an archive with the same name, the later one counts.
    """
    name = f"python{sysconfig.get_config_var('LDVERSION')}"
    archive.add((BASE / "bin" / name).resolve(), f"interpreter/bin/{name}")
    of_base = {"base": BASE, "platbase": BASE}
    packages = Path(sysconfig.get_path("purelib", "posix_prefix", of_base))
    is_used = packages in (Path(entry).resolve() for entry in sys.path)
    for libraries in {"lib", sys.platlibdir}:
        unused = () if is_used else (packages,)
        add_folder(archive, BASE / libraries, Path("interpreter", libraries), without=unused)

    link = tarfile.TarInfo("environment/bin/python")
    link.type = tarfile.SYMTYPE
    link.linkname = f"../../interpreter/bin/{name}"
    archive.addfile(link)
    lines = (ENVIRONMENT / "pyvenv.cfg").read_text(encoding="utf-8").splitlines()
    lines = [line for line in lines if line.partition("=")[0].strip() != "home"]
    lines.append(f"home = {folder / 'interpreter/bin'}")
    add_text(archive, Path("environment/pyvenv.cfg"), "\n".join(lines) + "\n")


def add_source(archive: tarfile.TarFile) -> None:
    """Add healmpi with what an installation has besides: its commit, and the presets."""
    add_folder(archive, PACKAGE, Path("source/healmpi"))
    add_text(archive, "source/healmpi" / STAMP, commit())
    for preset in job_scripts.PRESETS:
        name = f"{preset}.toml"
        archive.add(job_scripts.source() / name, f"source/share/healmpi/jobs/{name}")


def add_folder(
    archive: tarfile.TarFile, top: Path, name: Path, without: Collection[Path] = ()
) -> None:
    """Add a folder under this name. A link that leaves it is replaced by what it points to.

    Links in `bin` stay, since a program finds its libraries from the place where it really is.
    """
    for place, folders, files in top.walk():
        folders[:] = [folder for folder in folders if place / folder not in without]
        for file in files:  # links to folders are among them
            path = place / file
            member = name / path.relative_to(top)
            if place == top / "bin" or not leaves(path, top):
                archive.add(path, member, recursive=False)
            elif path.is_dir():
                add_folder(archive, path.resolve(), member)
            elif path.exists():
                archive.add(path.resolve(), member)


def leaves(path: Path, top: Path) -> bool:
    """Whether the path is a link that would not lead into a copy of the folder `top`."""
    if not path.is_symlink():
        return False
    link = path.readlink()
    target = Path(os.path.normpath(path.parent / link))
    return link.is_absolute() or not target.is_relative_to(top)


def add_text(archive: tarfile.TarFile, name: Path, text: str) -> None:
    content = os.fsencode(text)
    member = tarfile.TarInfo(str(name))
    member.size = len(content)
    member.mode = 0o700
    archive.addfile(member, io.BytesIO(content))


if __name__ == "__main__":
    if ENVIRONMENT == SYSTEM:
        print(
            f"python = '{sys.executable}' is not allowed with HEALMPI_LOCAL_DISK: "
            "expected that of a virtual or conda environment",
            file=sys.stderr,
        )
        sys.exit(2)
    with tarfile.open(sys.argv[1], "w") as opened:
        pack(opened, Path(sys.argv[2]))
