"""What one player changes, and the other then looks at. Each thing has a version, which begins at 1."""

import mmap
import os

_FAR = 300_000
_MODES = 0o100


def _digits(version):
    return b"%08d" % version


def _put(name, data, offset=0, flags=0):
    fd = os.open(name, os.O_WRONLY | flags, 0o600)
    os.pwrite(fd, data, offset)
    os.close(fd)


def _get(name):
    with open(name, "rb") as file:
        return int(file.read())


class Look:
    """`see` returns the version that it finds. It is told the right one only to know which names to ask for."""

    def __init__(self, name, inherited):
        self.name, self.inherited = name, inherited

    def make(self):
        _put(self.name, b"", flags=os.O_CREAT)
        self.change(1)

    def open(self):
        pass


class Contents(Look):
    def change(self, version):
        _put(self.name, _digits(version))

    def see(self, version):
        return _get(self.name)


class ReplacedContents(Contents):
    def change(self, version):
        _put(f"{self.name}.new", _digits(version), flags=os.O_CREAT)
        os.rename(f"{self.name}.new", self.name)


class OpenContents(Look):
    def make(self):
        _put(self.name, _digits(1), _FAR, os.O_CREAT)

    def open(self):
        self.fd = os.open(self.name, os.O_RDWR)

    def change(self, version):
        os.pwrite(self.fd, _digits(version), _FAR)

    def see(self, version):
        return int(os.pread(self.fd, 8, _FAR))


class StoredContents(OpenContents):
    """A store to a brief mapping causes no event.  A player that is away writes instead, or it would be recalled."""

    def change(self, version):
        with open("/proc/self/status") as status:
            is_away = "Seccomp:\t2" in status.read()
        if is_away:
            super().change(version)
        else:
            with mmap.mmap(self.fd, _FAR + 8) as memory:
                memory[_FAR:] = _digits(version)


class Size(Look):
    def change(self, version):
        _put(self.name, b"x", version - 1)

    def see(self, version):
        return os.stat(self.name).st_size


class End(Size):
    """Unlike stat(2), lseek(2) takes the size from the kernel's inode, and not from the server's reply."""

    def see(self, version):
        fd = os.open(self.name, os.O_RDWR)
        end = os.lseek(fd, 0, os.SEEK_END)
        os.close(fd)
        return end


class OpenEnd(Size):
    def open(self):
        self.fd = os.open(self.name, os.O_RDWR)

    def see(self, version):
        return os.lseek(self.fd, 0, os.SEEK_END)


class Name(Look):
    def make(self):
        _put(f"{self.name}.1", b"", flags=os.O_CREAT)

    def change(self, version):
        os.rename(f"{self.name}.{version - 1}", f"{self.name}.{version}")

    def see(self, version):
        return _only([one for one in (version - 1, version, version + 1) if os.path.exists(f"{self.name}.{one}")])


class DirectoryName(Name):
    def make(self):
        os.mkdir(f"{self.name}.1")


class Listing(Name):
    def see(self, version):
        return _only([int(name.rpartition(".")[2]) for name in os.listdir() if name.startswith(f"{self.name}.")])


class LinkTarget(Look):
    def make(self):
        os.symlink("1", self.name)

    def change(self, version):
        os.symlink(str(version), f"{self.name}.new")
        os.rename(f"{self.name}.new", self.name)

    def see(self, version):
        return int(os.readlink(self.name))


class Mode(Look):
    def change(self, version):
        os.chmod(self.name, 0o600 | version % _MODES)

    def see(self, version):
        return version - version % _MODES + os.stat(self.name).st_mode % _MODES


class Offset(Look):
    def make(self):
        os.write(self.inherited["file"], b"x")

    def change(self, version):
        os.write(self.inherited["file"], b"x")

    def see(self, version):
        return os.lseek(self.inherited["file"], 0, os.SEEK_CUR)


def _only(found):
    return found[0] if len(found) == 1 else found


LOOKS = {
    "contents": Contents,
    "contents of a replaced file": ReplacedContents,
    "contents of an open file": OpenContents,
    "stored contents": StoredContents,
    "size": Size,
    "end": End,
    "end of an open file": OpenEnd,
    "name": Name,
    "name of a directory": DirectoryName,
    "listing": Listing,
    "target of a link": LinkTarget,
    "mode": Mode,
    "inherited offset": Offset,
}
OUTPUT = "order of output"
"""Not a look of the players: each writes the number of its turn to one pipe, and the referee reads them."""
OUTPUT_TURNS = 4
