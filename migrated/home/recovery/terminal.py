"""Shows a notice on a job's terminal."""

from migrated.deputy.terminal_notice import as_notice, tell_terminal
from migrated.home.state import HomeState


def show(home: HomeState, text: str) -> None:
    """Never blocks.  A failure is logged."""
    if (terminal := home.relays.terminal) is not None and terminal.sink is not None and not terminal.is_captured:
        terminal.sink.give(as_notice(text))  # so that it follows the job's own output
    else:
        tell_terminal(home.pid, text)
