"""Folders of images: their layouts, the pixels that come out, and what is refused."""

from __future__ import annotations

import io
import struct
import zlib

import numpy as np
import pytest
from support.datasets.image_files import configured, loaded, plain_images, save, striped_folder
from support.runs.simulate import bits

from healmpi.datasets import lazy_rows
from healmpi.datasets.images.decoding import pixels
from healmpi.runs.preparation import preview
from healmpi.settings import UsageError

Image = pytest.importorskip("PIL.Image")


def seen(data, part: str) -> set[tuple]:
    """The value, the class and, if known, the owner of the plain images of a part."""
    x, y = getattr(data, f"{part}_x"), getattr(data, f"{part}_y")
    owners = data.owners if part == "train" else data.test_owners
    names = [] if owners is None else [[data.owner_names[one] for one in owners]]
    return {*zip(x[:, 0, 0, 0].tolist(), [data.labels[one] for one in y], *names, strict=True)}


LAYOUTS = {
    "test": ("train/cat train/dog test/cat test/dog", {(2, "cat"), (3, "dog")}),
    "val": ("Training/cat Training/dog val/cat val/dog", {(2, "cat"), (3, "dog")}),
    "both": ("train/cat train/dog test/dog val/cat", {(2, "dog")}),
    "test without classes": ("train/cat train/dog test val/cat val/dog", {(3, "cat"), (4, "dog")}),
    "unlike": ("train_v2/cat train_v2/dog final_test/dog extra/cat", {(2, "dog")}),
    "parts last": ("cat/train dog/train cat/test dog/test", {(2, "cat"), (3, "dog")}),
    "enclosed": ("a/b/train/cat a/b/train/dog a/b/test/cat", {(2, "cat")}),
    "repeated": ("x_train/x_train/cat x_train/x_train/dog x_test/x_test/dog", {(2, "dog")}),
}


@pytest.mark.parametrize(("places", "test"), LAYOUTS.values(), ids=LAYOUTS)
def test_folders_give_classes_and_parts(tmp_path, places, test):
    plain_images(tmp_path, *places.split())
    data = loaded(f"data.folder={tmp_path}")
    assert (seen(data, "train"), seen(data, "test")) == ({(0, "cat"), (1, "dog")}, test)
    assert len(data.train_y) == 8


def test_train_can_be_a_class_and_numbers_are_in_ascending_order(tmp_path):
    plain_images(tmp_path, "train", "10", "9/images")
    data = loaded(f"data.folder={tmp_path}")
    assert data.labels == ("9", "10", "train") and len(data.test_y) == 1
    assert seen(data, "train") == {(0, "train"), (1, "10"), (2, "9")}


@pytest.mark.parametrize(
    "places", ["{0}", "{0}/images", "train/{0} test/{0}", "{0}/train {0}/test"]
)
@pytest.mark.parametrize("classes", ["bullet_train cat test_tube", "bullet_train steam_train"])
def test_classes_can_be_named_like_parts(tmp_path, classes, places):
    plain_images(tmp_path, *" ".join(map(places.format, classes.split())).split())
    data = loaded(f"data.folder={tmp_path}")
    assert data.labels == tuple(classes.split()) and "left out" not in data.summary()


def test_owners_can_be_named_like_parts(tmp_path):
    owners = ("Bonn", "Training_Hospital", "Val_Gardena")
    plain_images(tmp_path, *(f"{owner}/{label}" for owner in owners for label in ("cat", "dog")))
    assert loaded(f"data.folder={tmp_path}", "data.layout=owner/class").owner_names == owners


def test_classes_that_are_named_like_parts_do_not_hide_the_owners_above_them(tmp_path):
    classes = ("bullet_train", "cat", "test_tube")
    plain_images(tmp_path, *(f"{owner}/{label}" for owner in ("Bonn", "Ulm") for label in classes))
    with pytest.raises(UsageError, match=r"set data\.layout = 'owner/class'"):
        loaded(f"data.folder={tmp_path}")


@pytest.mark.parametrize(
    ("places", "lost", "layout"),
    [
        ("cat dog", "fox", "class"),
        ("", "fox", "class"),
        ("train/cat train/dog", "test/cat", "class"),
        ("Bonn/cat Bonn/dog", "Ulm/cat", "owner/class"),
    ],
)
def test_a_folder_without_a_readable_image_is_refused(tmp_path, places, lost, layout):
    plain_images(tmp_path, *places.split())
    (tmp_path / lost).mkdir(parents=True)
    (tmp_path / lost / "0.HEIC").touch()
    with pytest.raises(UsageError, match=rf"{lost} has only .* 0\.HEIC; convert them"):
        loaded(f"data.folder={tmp_path}", f"data.layout={layout}")


def test_a_folder_that_is_left_out_is_named_before_single_files(tmp_path):
    plain_images(tmp_path, "cat", "dog")
    (tmp_path / "fox").mkdir()
    for name in ("cat/0.heic", "cat/1.heic", "cat/2.heic", "fox/0.pdf"):
        (tmp_path / name).touch()
    assert "left out: fox/0.pdf, cat/0.heic" in loaded(f"data.folder={tmp_path}").summary()


def test_owners_need_the_option_and_become_the_nodes(tmp_path):
    plain_images(tmp_path, "Bonn/cat", "Bonn/dog", "Ulm/cat")
    folder = f"data.folder={tmp_path}"
    with pytest.raises(UsageError, match=r"Bonn/cat and Bonn/dog .* data\.layout = 'owner/class'"):
        preview(configured(folder))
    owned = {(0, "cat", "Bonn"), (1, "dog", "Bonn"), (2, "cat", "Ulm")}
    assert seen(loaded(folder, "data.layout=owner/class"), "train") == owned
    turned = seen(loaded(folder, "data.layout=class/owner"), "train")
    assert turned == {(value, owner, label) for value, label, owner in owned}
    assert loaded(folder, "data.layout=class").labels == ("Bonn", "Ulm")
    config = configured(
        folder, "data.layout=owner/class", "data.partition=natural", "run.algorithm=fedavg"
    )
    assert config.run.nodes == 2


@pytest.mark.parametrize("place", ["{part}/{owner}/{label}", "{owner}/{part}/{label}"])
def test_owners_can_have_test_parts(tmp_path, place):
    every = [(p, o, c) for p in ("train", "test") for o in "ab" for c in ("cat", "dog")]
    plain_images(tmp_path, *(place.format(part=p, owner=o, label=c) for p, o, c in every), each=1)
    data = loaded(f"data.folder={tmp_path}", "data.layout=owner/class")
    assert seen(data, "test") == {(n, c, o) for n, (p, o, c) in enumerate(every) if p == "test"}


def test_stray_files_are_named_and_hidden_ones_are_not(tmp_path):
    plain_images(tmp_path, "cat", "dog", "cat/.ipynb_checkpoints", "__MACOSX/cat")
    for name in ("README.txt", "labels.csv", "cat/Thumbs.db", "cat/._0.png", "logo.png"):
        (tmp_path / name).write_text("no image")
    (tmp_path / "dog" / "circle").symlink_to(tmp_path)
    data = loaded(f"data.folder={tmp_path}")
    assert data.summary() == (
        "images: 8 samples of 1 x 8 x 8 values, 2 classes: 0 = cat (4), 1 = dog (4); "
        "left out: README.txt, cat/Thumbs.db, labels.csv and 1 more"
    )


@pytest.mark.parametrize(
    ("file", "reader"), [("Bonn.csv", "csv"), ("a/Bonn.npz", "npz"), ("train/all.json", "leaf")]
)
def test_figures_do_not_hide_the_data_beside_them(tmp_path, file, reader):
    plain_images(tmp_path, "raw/a", "raw/b", "a", "b")
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).write_text('{"user_data": {}}')
    assert configured(f"data.folder={tmp_path}").data.dataset == reader


@pytest.mark.parametrize("file", ["labelled.csv", "Bonn.txt"])
def test_one_folder_of_figures_is_not_a_data_set(tmp_path, file):
    plain_images(tmp_path, "figures")
    (tmp_path / file).touch()
    assert configured(f"data.folder={tmp_path}").data.dataset == "csv"


@pytest.mark.parametrize(
    ("places", "more", "reason"),
    [
        (".", (), r"a folder for each class, such as cat/1\.png or .*; it has 0\.png"),
        ("train test", (), r"a folder for each class, .*; it has test/0\.png"),
        ("train test_final", (), r"a folder for each class, .*; it has test_final/0\.png"),
        ("cat", (), "2 to 10000 classes; it has only cat"),
        ("cat dog", ("data.layout=owner/class",), r"owner and class, such as Bonn/cat/1\.png"),
        ("cat dog", ("task.name=regression",), r"task\.name = 'classification'"),
        ("cat dog", ("data.image_size=[3, 8, 8]",), r"\[side\] or \[rows, columns\]"),
    ],
)
def test_a_dry_run_refuses_an_unusable_folder(tmp_path, places, more, reason):
    plain_images(tmp_path, *places.split())
    with pytest.raises(UsageError, match=rf"data\.folder = .*{reason}"):
        preview(configured(f"data.folder={tmp_path}", *more))


# Pixels.


def decoded(*images, size=(), **options) -> np.ndarray:
    files = [io.BytesIO() for _ in images]
    for image, file in zip(images, files, strict=True):
        image.save(file, **{"format": "PNG", **options})
    return pixels([file.getvalue() for file in files], str, size)[0]


def test_all_modes_become_the_colours_that_a_viewer_shows():
    palette = Image.new("P", (2, 2), 1)
    palette.putpalette([0, 0, 0, 10, 20, 30])
    clear = palette.copy()
    clear.info["transparency"] = 1
    shown = [
        (Image.new("RGB", (2, 2), (1, 2, 3)), [1, 2, 3]),
        (Image.new("L", (2, 2), 7), [7, 7, 7]),
        (Image.new("1", (2, 2), 1), [255, 255, 255]),
        (palette, [10, 20, 30]),
        (clear, [255, 255, 255]),
        (Image.new("RGBA", (2, 2), (0, 255, 0, 51)), [204, 255, 204]),
        (Image.new("LA", (2, 2), (9, 0)), [255, 255, 255]),
    ]
    x = decoded(*(image for image, _ in shown))
    assert x.dtype == np.uint8 and x[:, :, 0, 0].tolist() == [colour for _, colour in shown]
    cyan = decoded(Image.new("CMYK", (2, 2), (255, 0, 0, 0)), format="TIFF")
    assert cyan[0, :, 0, 0].tolist() == [0, 255, 255]


def test_16_bits_are_neither_clipped_nor_rounded():
    deep = Image.fromarray(np.array([[0, 1], [257, 65535]], np.uint16))
    x = decoded(deep, Image.new("L", (2, 2), 255))
    assert x.shape == (2, 1, 2, 2) and x[1].min() == 255
    np.testing.assert_allclose(x[0, 0], [[0, 1 / 257], [1, 255]], rtol=1e-6)


@pytest.mark.parametrize("kind", ["JPEG", "PNG", "TIFF", "WEBP"])
def test_a_photo_is_turned_upright(kind):
    upright = np.zeros((32, 16), np.uint8)
    upright[:8, :8] = 255
    exif = Image.Exif()
    exif[0x0112] = 6  # the viewer must turn it clockwise
    x = decoded(Image.fromarray(np.rot90(upright)), format=kind, exif=exif)
    assert np.array_equal(x[0, 0] > 127, upright > 127)


def test_other_sizes_are_cut_around_the_centre_and_resized():
    wide = np.zeros((20, 100), np.uint8)
    wide[:, 35:65] = 200
    images = Image.fromarray(wide), Image.new("L", (5, 5), 200)
    for size, shape in (((), (64, 64)), ((10,), (10, 10)), ((12, 6), (12, 6))):
        assert np.array_equal(decoded(*images, size=size), np.full((2, 1, *shape), 200))
    assert decoded(images[0]).shape == (1, 1, 20, 100)
    assert decoded(Image.new("L", (300, 300))).shape == (1, 1, 64, 64)


def test_all_files_that_are_no_images_or_too_large_are_named(tmp_path):
    plain_images(tmp_path, "cat", "dog")
    (tmp_path / "cat/page.jpg").write_text("<html>")
    png = (tmp_path / "cat/0.png").read_bytes()
    header = b"IHDR" + struct.pack(">II", 9000, 9000) + png[24:29]
    huge = png[:12] + header + struct.pack(">I", zlib.crc32(header)) + png[33:]
    (tmp_path / "dog/huge.png").write_bytes(huge)
    named = r"cat/page\.jpg \(not an image\), dog/huge\.png \(more than 67,108,864 pixels\)"
    with pytest.raises(UsageError, match=named):
        loaded(f"data.folder={tmp_path}")


@pytest.mark.parametrize("held", [0, 10**6])
@pytest.mark.parametrize("part", ["train", "test"])
def test_a_truncated_image_is_named_before_the_run(tmp_path, monkeypatch, held, part):
    monkeypatch.setattr(lazy_rows, "MOST_HELD_VALUES", held)
    for one in ("train", "test"):
        striped_folder(tmp_path / one, 4, 16)
    path = tmp_path / part / "down/3.png"
    path.write_bytes(path.read_bytes()[:300])
    with pytest.raises(UsageError, match=rf"remove {part}/down/3\.png \(.*truncated"):
        loaded(f"data.folder={tmp_path}", "data.scaling=none")


# Runs.


def test_images_that_are_read_lazily_give_the_same_bits(tmp_path, monkeypatch):
    striped_folder(tmp_path, 40, 8)
    run = f"data.folder={tmp_path}", "run.cycles=2", "data.augment=crop+flip"
    held = bits(run)
    assert not loaded(*run).is_lazy
    monkeypatch.setattr(lazy_rows, "MOST_HELD_VALUES", 100)
    assert loaded(*run).is_lazy
    np.testing.assert_equal(bits(run), held)


def test_one_digest_covers_the_contents_and_the_classes_of_all_images(tmp_path):
    def recorded(name: str) -> str:
        sources = configured(f"data.folder={tmp_path / name}").identity().sources
        assert sources["samples_file"] == str(tmp_path / name)
        return sources["samples_sha256"]

    for name in ("one", "copy", "painted"):
        plain_images(tmp_path / name, "cat", "dog")
    save(tmp_path / "painted/dog/3.png", np.full((8, 8), 9, np.uint8))
    plain_images(tmp_path / "renamed", "cat", "fox")
    assert len(recorded("one")) == 64 and recorded("one") == recorded("copy")
    assert len({*map(recorded, ("one", "painted", "renamed"))}) == 3
