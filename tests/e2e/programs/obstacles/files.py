"""States of files, directories and programs."""

import mmap
import os
import shutil
import subprocess
import sys
import tempfile

from job_steps import bar_restore_in_place, need_home, say, start_orphan


def removed_on_overlay() -> None:
    """An overlay has no file handles."""
    start_orphan()
    os.chdir(tempfile.mkdtemp(dir="/tmp/overlay"))
    with open("file", "w+") as file:
        print("kept", file=file, flush=True)
        os.remove("file")
        os.rmdir(os.getcwd())
        need_home()
        say(os.pread(file.fileno(), 9, 0), os.listdir(), os.listdir(".."))


def long_paths() -> None:
    """Of its directory, an open file, a mapped file, and the program of a child."""
    start_orphan()
    os.makedirs(path := tempfile.mkdtemp() + ("/" + "d" * 200) * 19)
    os.chdir(path)
    child = subprocess.Popen([shutil.copy("/bin/cat", "./cat")], stdin=subprocess.PIPE)
    with open("cat", "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) as memory:
        need_home()
        say(os.getcwd() == path, file.read(4), memory[:4])
    child.communicate(b"through cat\n")


def beyond_path_max() -> None:
    """As in gnulib's check for getcwd.  A directory and a file are open there, and the file is mapped."""
    os.chdir(top := tempfile.mkdtemp())
    for _ in range(21):
        os.mkdir("d" * 200), os.chdir("d" * 200)
    above = os.open("..", os.O_RDONLY)
    with open("file", "w+b", buffering=0) as file:
        file.write(b"deep")
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) as memory:
            need_home()
            say(len(os.getcwd()) - len(top), os.listdir(), len(os.listdir(above)), file.write(b"er"), memory[:4])
    say(os.stat("file").st_size, os.rename("file", f"{top}/file"))


def barred_above() -> None:
    """It may search its working directory, but no longer the path to it."""
    start_orphan()
    os.makedirs(path := tempfile.mkdtemp() + "/below")
    os.chdir(path), os.mkdir("here"), os.chmod("..", 0)
    need_home()
    say(os.getcwd() == path, os.listdir())


def execute_only() -> None:
    """subprocess calls vfork, so the child that needs home shares this memory."""
    os.chmod(program := shutil.copy("/bin/echo", tempfile.mkdtemp()), 0o111)
    subprocess.run([program, "executed"], check=True)
    need_home()


def beside_32_bit() -> None:
    """The child runs the program by way of a script, after a read that may have left an open lease."""
    start_orphan()
    os.chdir(tempfile.mkdtemp())
    shutil.copy("/tmp/program-32", "copy")
    with open("script", "w") as script:
        print("#!/tmp/program-32", file=script)
    os.chmod("script", 0o755)
    with subprocess.Popen("./script", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        say(child.stdout.readline())
        need_home()
    say(child.returncode)


def barred_from_the_start() -> None:
    """The deputy is still in that directory, and forks the children's deputies there."""
    start_orphan()
    need_home()
    say(os.access(".", os.X_OK))


if sys.argv[1] == "barred_from_the_start":
    bar_restore_in_place()
