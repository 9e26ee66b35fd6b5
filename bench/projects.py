"""The source trees that the benchmarks build.  Each `install_` function puts one into a node."""

from pathlib import Path

from bench.rig import shell
from omlab.node import Node
from omlab.node_root import CHECKOUT
from tests.support.debian_sources import DebianSources

CACHE = CHECKOUT / "build/bench"
C_COMPILER = ("gcc", "cc1", "as")
"""The processes of a gcc run."""
CXX_COMPILER = ("g++", "cc1plus", "as")
LUA_FILES = 34
LUA_FLAGS = "-std=gnu99 -O2 -Wall -Wextra -DLUA_COMPAT_5_3 -DLUA_USE_LINUX"
_LUA_MAKEFILE = f"""\
CC = gcc
CFLAGS = {LUA_FLAGS}
all: $(patsubst %.c,%.o,$(sort $(wildcard */*.c)))
"""
_COPY_GOOGLETEST = """\
mkdir -p units/1; cd units; cp -r /usr/src/googletest/google{test,mock}/{include,src} .
cp src/*.cc /usr/src/googletest/googletest/samples/* 1; rm 1/*-all.cc src/*.cc
for n in $(seq 2 $1); do cp -r 1 $n; done
echo 'CXXFLAGS = -O2 -I. -Iinclude' >Makefile
"""
_CXX_DIRECTORIES, _CXX_HEADERS = 12, 300
CXX_FLAGS = " ".join(["-O1", *(f"-Iinc{number}" for number in range(_CXX_DIRECTORIES))])
_MAKE_CXX = f"""\
mkdir -p cxx/src; cd cxx; mkdir $(seq -f inc%g 0 {_CXX_DIRECTORIES - 1})
for n in $(seq {_CXX_HEADERS}); do
    printf '#pragma once\\n#include <cstddef>\\ninline int f%s(int x) {{ return x * %s; }}\\n' $n $n \\
        >inc$((n % {_CXX_DIRECTORIES}))/h$n.h
done
for n in $(seq 0 $(($1 - 1))); do
    printf '#include <%s>\\n' vector string map algorithm iostream memory $(seq -f h%g.h {_CXX_HEADERS}) >src/u$n.cc
    echo "int u$n(std::vector<int> v) {{ std::sort(v.begin(), v.end()); return f1(v[$n]); }}" >>src/u$n.cc
done
"""
_CRATE_FUNCTION = """\
pub fn f{0}(words: &[u64]) -> u64 {{
    let mut pairs: Vec<(u64, u64)> = words.iter().map(|w| (w.wrapping_mul({0}) % 1009, *w)).collect();
    pairs.sort_by_key(|pair| pair.0 ^ {0});
    pairs.iter().fold(0, |sum, pair| sum.rotate_left(5) ^ pair.1)
}}
"""
_CRATE_FUNCTIONS = 8


def install_lua(node: Node, copies: int = 1) -> None:
    """`lua`: so many copies of Lua's sources, and a Makefile that compiles them one after another with Lua's flags."""
    unpack = "mkdir -p lua/1; tar -xzf - -C lua/1 --strip-components=2 --wildcards '*/src/*.[ch]'"
    shell(node, unpack, source_of("lua5.4").read_bytes())
    shell(node, f"cd lua; cat >Makefile; for n in $(seq 2 {copies}); do cp -r 1 $n; done", _LUA_MAKEFILE.encode())


def install_equal_parts(node: Node, copies: int) -> None:
    """`parts`: the tutorial's C file, nine times for each copy and each time with another constant, and a Makefile."""
    shell(node, "mkdir -p parts/1; cat >parts/part.c", (CHECKOUT / "examples/part.c").read_bytes())
    each = 'echo "#define PART $n" | cat - part.c >1/part$n.c'
    shell(node, f"cd parts; for n in $(seq {9 * copies}); do {each}; done")
    shell(node, "cat >parts/Makefile", b"CC = gcc\nCFLAGS = -O2 -Wall\n")


def install_cxx(node: Node, units: int) -> None:
    """`cxx`: the C++ files src/u0.cc and so on.  Each reads many small headers, which CXX_FLAGS find."""
    shell(node, f"bash -es {units}", _MAKE_CXX.encode())


def install_googletest_units(node: Node, copies: int) -> None:
    """`units`: so many copies of the C++ files of GoogleTest, GoogleMock and their samples, and a Makefile."""
    shell(node, f"bash -es {copies}", _COPY_GOOGLETEST.encode())


def install_crates(node: Node, count: int) -> None:
    """`crates`: a Cargo workspace of generated libraries."""
    code = "".join(map(_CRATE_FUNCTION.format, range(1, _CRATE_FUNCTIONS + 1)))
    manifest = r"[package]\nname = \"c$n\"\nversion = \"1.0.0\"\nedition = \"2021\"\n"
    each = f'mkdir -p c$n/src; cp lib.rs c$n/src; printf "{manifest}" >c$n/Cargo.toml'
    shell(node, f"mkdir crates; cd crates; cat >lib.rs; for n in $(seq {count}); do {each}; done", code.encode())
    shell(node, "cat >crates/Cargo.toml", b'[workspace]\nmembers = ["c*"]\n')


def source_of(package: str) -> Path:
    """The upstream tarball of a package, from the machine's Debian mirror."""
    return next(DebianSources(CACHE).fetch(package).glob("*.orig.tar.gz"))
