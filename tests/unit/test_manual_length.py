"""The manual stays short enough to be read."""

from tests.support.paths import CHECKOUT

WORDS_MAX = 50_000


def test_the_manual_is_within_its_limit_of_words() -> None:
    """The same count as `git ls-files '*.md' | xargs wc -w`, without the need for git."""
    pages = [*CHECKOUT.glob("*.md"), *CHECKOUT.glob("docs/**/*.md")]
    words = sum(len(page.read_text(encoding="utf-8").split()) for page in pages)
    assert 0 < words <= WORDS_MAX, f"the manual has {words} words: remove what it says twice"
