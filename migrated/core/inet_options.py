"""Every socket option of Linux for TCP, UDP and unix sockets, with what happens to it away from home.  Pure.

The list is closed: an option that it lacks causes a refusal or a recall.  Names and numbers are from
asm-generic/socket.h, and from in.h, in6.h, tcp.h and udp.h in include/uapi/linux/.

`set_options` silently skips an option that its release does not carry.  So carrying another needs a new PROTOCOL.
"""

import enum
from typing import Final

IP, SOCKET, TCP, UDP, IPV6 = 0, 1, 6, 17, 41
"""The levels."""
OptionId = tuple[int, int]
"""Level and number."""


class OptionHandling(enum.Enum):
    """What happens to an option.  A move carries the first three kinds."""

    LOCAL = enum.auto()
    """It concerns only the process's own end, so the host's kernel serves it."""
    FORWARDED = enum.auto()
    """It concerns the peer, so the real socket at home gets it too."""
    SET_AT_HOME = enum.auto()
    """Setting it causes a recall."""
    PASSING = enum.auto()
    """It does not last, or is another way to set a carried option.  The host's kernel serves it."""
    STATE = enum.auto()
    """It reports a state, which cannot be told from a setting.  Setting it causes a recall."""
    READ_AT_HOME = enum.auto()
    """Only the real socket can answer, so reading it causes a recall too."""
    STAYS = enum.auto()
    """A process is refused while a socket has it, and recalled before it sets it."""


_LISTS: Final = {
    IP: {
        OptionHandling.LOCAL: """PKTINFO=8 MTU_DISCOVER=10 RECVERR=11 RECVTTL=12 RECVTOS=13 FREEBIND=15
            RECVORIGDSTADDR=20 BIND_ADDRESS_NO_PORT=24""",
        OptionHandling.FORWARDED: "TOS=1",
        OptionHandling.SET_AT_HOME: "TTL=2 MULTICAST_TTL=33 MULTICAST_LOOP=34",
        OptionHandling.STATE: "PKTOPTIONS=9 PROTOCOL=52",
        OptionHandling.READ_AT_HOME: "MTU=14 SO_ORIGINAL_DST=80",
        OptionHandling.STAYS: """HDRINCL=3 OPTIONS=4 ROUTER_ALERT=5 RECVOPTS=6 RETOPTS=7 IPSEC_POLICY=16 XFRM_POLICY=17
            PASSSEC=18 TRANSPARENT=19 MINTTL=21 NODEFRAG=22 CHECKSUM=23 RECVFRAGSIZE=25 RECVERR_RFC4884=26
            MULTICAST_IF=32 ADD_MEMBERSHIP=35 DROP_MEMBERSHIP=36 UNBLOCK_SOURCE=37 BLOCK_SOURCE=38
            ADD_SOURCE_MEMBERSHIP=39 DROP_SOURCE_MEMBERSHIP=40 MSFILTER=41 {groups} MULTICAST_ALL=49 UNICAST_IF=50
            LOCAL_PORT_RANGE=51""",
    },
    IPV6: {
        OptionHandling.LOCAL: """MTU_DISCOVER=23 RECVERR=25 V6ONLY=26 RECVPKTINFO=49 RECVHOPLIMIT=51 RECVTCLASS=66
            RECVORIGDSTADDR=74""",
        OptionHandling.FORWARDED: "TCLASS=67",
        OptionHandling.SET_AT_HOME: "UNICAST_HOPS=16 MULTICAST_HOPS=18 MULTICAST_LOOP=19",
        OptionHandling.PASSING: "FREEBIND=78",
        OptionHandling.STATE: "ADDRFORM=1 2292PKTOPTIONS=6",
        OptionHandling.READ_AT_HOME: "MTU=24 PATHMTU=61 SO_ORIGINAL_DST=80",
        OptionHandling.STAYS: """2292PKTINFO=2 2292HOPOPTS=3 2292DSTOPTS=4 2292RTHDR=5 CHECKSUM=7 2292HOPLIMIT=8
            NEXTHOP=9 AUTHHDR=10 FLOWINFO=11 MULTICAST_IF=17 ADD_MEMBERSHIP=20 DROP_MEMBERSHIP=21 ROUTER_ALERT=22
            JOIN_ANYCAST=27 LEAVE_ANYCAST=28 MULTICAST_ALL=29 ROUTER_ALERT_ISOLATE=30 RECVERR_RFC4884=31
            FLOWLABEL_MGR=32 FLOWINFO_SEND=33 IPSEC_POLICY=34 XFRM_POLICY=35 HDRINCL=36 {groups} PKTINFO=50
            HOPLIMIT=52 RECVHOPOPTS=53 HOPOPTS=54 RTHDRDSTOPTS=55 RECVRTHDR=56 RTHDR=57 RECVDSTOPTS=58 DSTOPTS=59
            RECVPATHMTU=60 DONTFRAG=62 USE_MIN_MTU=63 AUTOFLOWLABEL=70 ADDR_PREFERENCES=72 MINHOPCOUNT=73
            TRANSPARENT=75 UNICAST_IF=76 RECVFRAGSIZE=77""",
    },
    TCP: {
        OptionHandling.LOCAL: "CORK=3 SYNCNT=7 NOTSENT_LOWAT=25 INQ=36",
        OptionHandling.FORWARDED: """NODELAY=1 KEEPIDLE=4 KEEPINTVL=5 KEEPCNT=6 LINGER2=8 CONGESTION=13
            THIN_LINEAR_TIMEOUTS=16 USER_TIMEOUT=18""",
        OptionHandling.PASSING: "QUICKACK=12 THIN_DUPACK=17",
        OptionHandling.STATE: """MAXSEG=2 WINDOW_CLAMP=10 INFO=11 TIMESTAMP=24 CC_INFO=26 ZEROCOPY_RECEIVE=35
            IS_MPTCP=43""",
        OptionHandling.READ_AT_HOME: "SAVED_SYN=28",
        OptionHandling.STAYS: """DEFER_ACCEPT=9 MD5SIG=14 REPAIR=19 REPAIR_QUEUE=20 QUEUE_SEQ=21 REPAIR_OPTIONS=22
            FASTOPEN=23 SAVE_SYN=27 REPAIR_WINDOW=29 FASTOPEN_CONNECT=30 ULP=31 MD5SIG_EXT=32 FASTOPEN_KEY=33
            FASTOPEN_NO_COOKIE=34 TX_DELAY=37 AO_ADD_KEY=38 AO_DEL_KEY=39 AO_INFO=40 AO_GET_KEYS=41 AO_REPAIR=42
            RTO_MAX_MS=44 RTO_MIN_US=45 DELACK_MAX_US=46""",
    },
    UDP: {OptionHandling.STAYS: "CORK=1 ENCAP=100 NO_CHECK6_TX=101 NO_CHECK6_RX=102 SEGMENT=103 GRO=104"},
    SOCKET: {  # last, because the type of service changes the priority
        OptionHandling.LOCAL: """REUSEADDR=2 BROADCAST=6 SNDBUF=7 RCVBUF=8 OOBINLINE=10 LINGER=13 REUSEPORT=15
            PASSCRED=16 RCVLOWAT=18 RCVTIMEO=20 SNDTIMEO=21 TIMESTAMP=29 TIMESTAMPNS=35 RXQ_OVFL=40""",
        OptionHandling.FORWARDED: "KEEPALIVE=9 PRIORITY=12 MAX_PACING_RATE=47",
        OptionHandling.SET_AT_HOME: "PEEK_OFF=42",
        OptionHandling.PASSING: """BSDCOMPAT=14 SNDBUFFORCE=32 RCVBUFFORCE=33 CNX_ADVICE=53 RCVTIMEO_NEW=66
            SNDTIMEO_NEW=67""",
        OptionHandling.STATE: """TYPE=3 ERROR=4 PEERCRED=17 SNDLOWAT=19 ATTACH_FILTER=26 PEERNAME=28 ACCEPTCONN=30
            PROTOCOL=38 DOMAIN=39 BPF_EXTENSIONS=48 INCOMING_CPU=49 MEMINFO=55 INCOMING_NAPI_ID=56 BUF_LOCK=72""",
        OptionHandling.READ_AT_HOME: "PEERSEC=31 COOKIE=57 PEERGROUPS=59 NETNS_COOKIE=71 PEERPIDFD=77",
        OptionHandling.STAYS: """DEBUG=1 DONTROUTE=5 NO_CHECK=11 SECURITY_AUTHENTICATION=22
            SECURITY_ENCRYPTION_TRANSPORT=23 SECURITY_ENCRYPTION_NETWORK=24 BINDTODEVICE=25 DETACH_FILTER=27 PASSSEC=34
            MARK=36 TIMESTAMPING=37 WIFI_STATUS=41 NOFCS=43 LOCK_FILTER=44 SELECT_ERR_QUEUE=45 BUSY_POLL=46
            ATTACH_BPF=50 ATTACH_REUSEPORT_CBPF=51 ATTACH_REUSEPORT_EBPF=52 ZEROCOPY=60 TXTIME=61 BINDTOIFINDEX=62
            TIMESTAMP_NEW=63 TIMESTAMPNS_NEW=64 TIMESTAMPING_NEW=65 DETACH_REUSEPORT_BPF=68 PREFER_BUSY_POLL=69
            BUSY_POLL_BUDGET=70 RESERVE_MEM=73 TXREHASH=74 RCVMARK=75 PASSPIDFD=76 DEVMEM_LINEAR=78 DEVMEM_DMABUF=79
            DEVMEM_DONTNEED=80 RCVPRIORITY=82 PASSRIGHTS=83 INQ=84""",
    },
}
"""The names lack the prefix of their level, unless they have another."""
_GROUPS: Final = """MCAST_JOIN_GROUP=42 MCAST_BLOCK_SOURCE=43 MCAST_UNBLOCK_SOURCE=44 MCAST_LEAVE_GROUP=45
    MCAST_JOIN_SOURCE_GROUP=46 MCAST_LEAVE_SOURCE_GROUP=47 MCAST_MSFILTER=48"""
_PREFIXES: Final = {IP: "IP_", IPV6: "IPV6_", TCP: "TCP_", UDP: "UDP_", SOCKET: "SO_"}
OPTIONS: Final[dict[OptionId, tuple[str, OptionHandling]]] = {
    (level, int(number)): (name if name.startswith(("MCAST_", "SO_")) else _PREFIXES[level] + name, handling)
    for level, lists in _LISTS.items()
    for handling, entries in lists.items()
    for name, number in (entry.split("=") for entry in entries.format(groups=_GROUPS).split())
}
"""The name and the handling of each option, in the order in which to set them."""
CARRIED: Final = (OptionHandling.LOCAL, OptionHandling.FORWARDED, OptionHandling.SET_AT_HOME)


def options_with(*handlings: OptionHandling) -> list[OptionId]:
    """The options that have one of these handlings, in the order of OPTIONS."""
    return [option for option, (_, handling) in OPTIONS.items() if handling in handlings]


def option_name(level: int, number: int) -> str:
    """The option's name for a message, or a description if it is not listed."""
    if (level, number) in OPTIONS:
        return OPTIONS[level, number][0]
    family = f"a {_PREFIXES[level]}* option" if level in _PREFIXES else f"an option of protocol level {level}"
    return f"{family} that openMosix does not know (number {number})"
