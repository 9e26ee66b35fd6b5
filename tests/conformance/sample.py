"""Two rows of every group that moves, for machines that are too slow for the whole table.

The rows of one party move together (see on_node.py).  None needs root or a third node.
"""

_TOGETHER = (
    """
    registers/general registers/x87 signals/handlers signals/realtime clocks/posix_timer clocks/timerfd vdso/differs
    vdso/droppable threads/condition threads/own_state memory/contents memory/mapped
    """,
    """
    usage/own usage/threads files/append files/deleted locks/flock locks/record_lock filesystem/directories
    filesystem/renamed_directory paths/tmpfile paths/odd_names
    """,
    """
    namesakes/replaced namesakes/rotated devices/simple devices/proc_self identity/umask identity/limits
    rights/memory_wishes rights/mapped_how limits/data limits/large_counts
    """,
    """
    queues/semaphores queues/own terminals/own_pty terminals/pty_away
    watches/inotify_idle watches/inotify_begun_away
    """,
    """
    sockets/pair sockets/calls_itself unix/idle network/idle network/refused internet/closed internet/refused_before
    streams/mapped_addresses datagrams/refused datagrams/lite options/reuse_port
    """,
    """
    trees/with_child trees/shared_memory stopped/child stopped/from_home kinship/back_to_group
    kinship/ended_in_group
    """,
)
_ALONE = """
senders/identity senders/answers pipes/waiting_data pipes/end_of_file lying/several_unread lying/sizes
order/told_of_writes order/told_of_names transfers/pipe transfers/stream screens/job_control screens/stopped_job
unix/closed_away streams/last_words servers/chosen_ports servers/port_taken
options/set_away inherited/unused inherited/pair plumbing/left_over plumbing/only_looks rivals/read_in_turns
rivals/seeks_by_one_offset rejoined/from_away rejoined/shared_lock exits/status exits/by_signal
semaphores/counts semaphores/waits
"""

PARTIES = [*(party.split() for party in _TOGETHER), *([title] for title in _ALONE.split())]
