#!/bin/sh
# Installs the programs that the tests run, if they are missing. pytest skips a test whose program it lacks.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
. "$here/say.sh"
. "$here/packages.sh"

install_optional "the tests" "
/usr/bin/vim.tiny=vim-tiny
/usr/bin/less=less
/bin/dash=dash
/usr/bin/node=nodejs
/usr/lib*/libc.a:/usr/lib/*/libc.a=libc6-dev
/usr/bin/musl-gcc=musl-tools
/usr/bin/script=bsdutils
/usr/bin/tmux=tmux
/usr/bin/strace=strace
/usr/bin/valgrind=valgrind
/usr/bin/time=time
/usr/bin/Rscript=r-base-core
/usr/bin/octave-cli=octave
/usr/lib/python3*/*-packages/joblib=python3-joblib
/usr/lib/python3*/*-packages/multiprocess=python3-multiprocess
/usr/lib/python3*/*-packages/xdist=python3-pytest-xdist
/usr/bin/btrfs:/bin/btrfs=btrfs-progs
/usr/sbin/mkfs.xfs:/sbin/mkfs.xfs=xfsprogs
/usr/sbin/mkfs.ext4:/sbin/mkfs.ext4=e2fsprogs
/usr/bin/javac=default-jdk-headless
/usr/bin/cmake=cmake
/usr/bin/git=git
/usr/bin/jupyter-nbconvert=jupyter-nbconvert
/usr/share/jupyter/kernels/python3=python3-ipykernel
/usr/bin/ninja=ninja-build
/usr/bin/mpirun.openmpi=openmpi-bin
/usr/bin/groff=groff-base
/usr/bin/fuser:/bin/fuser=psmisc
"
