"""docs/reference.md agrees with the options and datasets that the code declares."""

from reference import DOCUMENT, page


def test_the_reference_page_is_up_to_date():
    assert DOCUMENT.read_text(encoding="utf-8") == page(), (
        "update it with python docs/generators/reference.py write"
    )
