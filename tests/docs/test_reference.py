"""docs/reference.md and peer-options.md agree with the options and datasets that the code declares."""

import peer_options_page
from reference import DOCUMENT, page


def test_the_reference_page_is_up_to_date():
    assert DOCUMENT.read_text(encoding="utf-8") == page(), (
        "update it with python docs/generators/reference.py write"
    )


def test_the_table_of_a_peers_options_is_up_to_date():
    assert peer_options_page.DOCUMENT.read_text(encoding="utf-8") == peer_options_page.page(), (
        "update it with python docs/generators/peer_options_page.py"
    )
