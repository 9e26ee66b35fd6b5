"""What real tools count in the environment of `mosrun --wide`.  The slow tests install the tools that they need."""

import ast
import json
import os
import shlex
import shutil
import subprocess
import sys
import zipfile

import pytest

from moscmd.mosctl.nproc import UsableProcessors
from moscmd.mpi_ranks import BY_TCP, OVERSUBSCRIBE
from moscmd.no_io_uring import install_library
from moscmd.wide import PRELOAD_VARIABLE, TOOLS, WIDE_VARIABLE, _avoid_io_uring, wide_variables
from tests.real.__main__ import install
from tests.support.capabilities import require
from tests.support.interpreter import PYTHON
from tests.support.paths import CHECKOUT

HOME = len(os.sched_getaffinity(0))
CPUS = HOME + 3
JOBS, BUILD_JOBS = 2 * CPUS, 2 * CPUS + 3
USABLE = UsableProcessors(CPUS, HOME, [2], home_bytes=BUILD_JOBS << 29)
BOUND = f"taskset -c {min(os.sched_getaffinity(0))}"
INSTALLS = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(1200)]
NPM_INSTALL = "env", "NODE_DISABLE_COMPILE_CACHE=1", "npm", "install", "--no-audit"  # the cache would stay in TMPDIR


@pytest.fixture
def wide(tmp_path):
    """Runs a shell script below --wide, with further variables of its user's, and returns the words that it prints."""

    def run(script, **variables):
        environment = {"PATH": f"{os.path.dirname(sys.executable)}:/usr/bin:/bin", "HOME": str(tmp_path)} | variables
        environment |= wide_variables(USABLE, environment)
        done = subprocess.run(["bash", "-ec", script], env=environment, cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        assert "arning" not in done.stderr
        return [int(word) if word.isdecimal() else word for word in done.stdout.split()]

    return run


def write_script(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


def installing(test):
    for mark in INSTALLS:
        test = mark(test)
    return test


@pytest.fixture(scope="module")
def path_with_pypi_tools():
    venv = CHECKOUT / "build" / "wide-venv"
    if not (venv / "bin" / "django-admin").exists():
        subprocess.run([PYTHON, "-m", "venv", venv], check=True)  # pylint -j fails in Python 3.15
        tools = "joblib", "numpy", "threadpoolctl", "snakemake", "numba", "numexpr", "pyarrow", "distributed", "meson"
        tools += "black", "flake8", "pylint", "multiprocess", "pytest-cov", "tox", "django", "mypy"
        subprocess.run([venv / "bin" / "pip", "install", "-q", *tools], check=True)
    return f"{venv}/bin:/usr/bin:/bin"


def test_nproc_counts_the_cluster_and_keeps_its_options_and_variables(wide):
    assert wide("nproc; nproc --ignore=1; OMP_NUM_THREADS=3 nproc; OMP_THREAD_LIMIT=4 nproc") == [JOBS, JOBS - 1, 3, 4]
    assert wide(f"nproc --all; env -u {WIDE_VARIABLE} nproc") == [os.cpu_count(), HOME]
    assert wide(f"{BOUND} nproc") == [1 if HOME > 1 else JOBS]


@pytest.mark.needs("gcc")
def test_openmp_counts_its_node(wide, tmp_path):
    source = '#include <omp.h>\n#include <stdio.h>\nint main(void) { printf("%d", omp_get_max_threads()); }\n'
    (tmp_path / "omp.c").write_text(source)
    assert wide("gcc -fopenmp omp.c && ./a.out") == [HOME]


@pytest.mark.parametrize(
    ("command", "shown", "expected"),
    [
        ("cargo; CARGO_BUILD_JOBS=4 cargo", "$CARGO_BUILD_JOBS", [JOBS, 4]),
        ("mkdir .cargo; echo 'build.jobs = 5' >.cargo/config.toml; cargo", "${CARGO_BUILD_JOBS-unset}", ["unset"]),
        ("cargo nextest run", "${NEXTEST_TEST_THREADS-unset}", ["unset"]),  # it changes what "num-cpus" waits for
        ("parallel", '$(echo "$PARALLEL_CPUINFO" | grep -c ^processor)', [CPUS]),
        ("snakemake all -c all", "$@", ["--max-threads", HOME, "all", "-c", CPUS]),
        ("snakemake -c 1; snakemake -call --profile p", "$@", ["-c", 1, "-call", "--profile", "p"]),
    ],
)
def test_what_a_wrapper_passes_to_its_tool(wide, tmp_path, command, shown, expected):
    """A script shows it.  The slow tests show that the real tools obey."""
    for name in ("cargo", "parallel", "snakemake"):
        write_script(tmp_path / name, f"echo {shown}")
    assert wide(command, PATH=f"{tmp_path}:/usr/bin:/bin") == expected


def build_rank(tmp_path, name, call="MPI_Barrier", library="libmpi.so"):
    """A program that names the call, linked with a stand-in for MPI."""
    (tmp_path / "mpi.c").write_text("void MPI_Barrier() {} void MPI_Win_create() {} void MPI_Comm_split_type() {}")
    (tmp_path / "user.c").write_text("void MPI_Win_create(); void solve() { MPI_Win_create(); }")
    (tmp_path / "rank.c").write_text(f"void {call}(); int main() {{ {call}(); }}")
    libraries = "gcc -shared -o $PWD/libmpi.so mpi.c && gcc -shared -fpic -o user.so user.c $PWD/libmpi.so"
    subprocess.run(f"{libraries} && gcc -o {name} rank.c $PWD/{library}", shell=True, cwd=tmp_path, check=True)


@pytest.fixture
def uses_tcp(wide, tmp_path):
    """For each mpirun or mpiexec of a script, whether it gets the variables for TCP.  ./a is a plain MPI program."""
    require("gcc")
    build_rank(tmp_path, "a")
    for tool in "mpirun", "mpiexec":
        write_script(tmp_path / "bin" / tool, f"echo {'+'.join(f'${name}' for name in BY_TCP)}")

    def run(script, **variables):
        return [one == "+".join(BY_TCP.values()) for one in wide(script, PATH=f"{tmp_path}/bin:/bin", **variables)]

    return run


@pytest.mark.parametrize("tool", ["mpirun", "mpiexec"])
def test_only_ranks_that_outgrow_home_use_tcp(uses_tcp, tool):
    assert uses_tcp(f"{tool} -n $(nproc) ./a -f input; {tool} -np {HOME} a : -np 1 a") == 2 * [True]
    assert uses_tcp(f"{tool} -n {HOME} ./a; {tool} ./a; {tool} -n {JOBS} --hostfile f ./a") == 3 * [False]


def test_a_program_that_could_notice_tcp_does_not_get_it(uses_tcp, tmp_path):
    build_rank(tmp_path, "window", "MPI_Win_create")
    build_rank(tmp_path, "split", "MPI_Comm_split_type")
    build_rank(tmp_path, "indirect", "solve", "user.so")
    programs = "./window", "./split", "./indirect", "sh job", "./a : -n 1 ./window", "absent"
    assert uses_tcp("; ".join(f"mpirun -n {JOBS} {one}" for one in programs)) == len(programs) * [False]


@pytest.mark.parametrize(
    ("setting", "is_a_choice"),
    [
        ("btl_tcp_if_exclude lo,docker0", True),
        ("btl self,vader", True),
        ("btl ^openib,tcp", True),
        ("pml ucx", True),
        ("btl ^openib", False),
        ("mpi_yield_when_idle 1", False),
    ],
)
def test_a_users_transport_is_kept_wherever_it_is_set(uses_tcp, tmp_path, setting, is_a_choice):
    name, value = setting.split()
    (tmp_path / "own.conf").write_text(f"# btl = sm\n{name} = {value}\n")
    job = f"-n {JOBS} ./a"
    script = f"""mpirun --mca {setting} {job}; OMPI_MCA_{name}={value} mpirun {job}; mpirun -tune own.conf {job}
        OMPI_MCA_mca_base_param_files=absent,own.conf mpirun {job}
        mkdir .openmpi; cp own.conf .openmpi/mca-params.conf; mpirun {job}"""
    assert uses_tcp(script) == 5 * [not is_a_choice]


@pytest.mark.parametrize("tool", [one.name for one in sorted(TOOLS.iterdir()) if (one / one.name).exists()])
def test_a_shim_that_searches_the_path_again_finds_the_tool(wide, tmp_path, tool):
    """pyenv, asdf and mise do that if the active version lacks the tool."""
    search = f"$(PATH=$(echo $PATH | sed s,{tmp_path}/shims:,,) command -v {tool})"
    write_script(tmp_path / "shims" / tool, f"mkdir visited && exec {search}")
    write_script(tmp_path / "bin" / tool, "echo found")
    assert wide(tool, PATH=f"{tmp_path}/shims:{tmp_path}/bin:/usr/bin:/bin") == ["found"]


@pytest.mark.root
@pytest.mark.needs("Rscript", "octave-cli")
@pytest.mark.parametrize("sandbox", ["unshare -Urm", "unshare -U"])
def test_a_sandbox_counts_its_node(wide, sandbox):
    tools = "nproc", "octave-cli -q --eval 'disp(nproc)'", "python -c 'import os; print(os.cpu_count())'"
    script = "; ".join(f"{sandbox} {tool}" for tool in (*tools, "Rscript -e 'cat(parallel::detectCores())'"))
    assert wide(script) == [HOME, HOME, os.cpu_count(), os.cpu_count()]


RING = """
#include <errno.h>
#include <stdio.h>
#include <unistd.h>
void uv_loop_init(void) {}
int main(void) { puts(syscall(425, 0, 0) && errno == ENOSYS ? "refused" : "allowed"); }
"""


@pytest.mark.needs("libasan.so")
def test_only_libuv_below_a_runtime_does_without_io_uring(wide, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    variables = {"PATH": f"{tmp_path}:/usr/bin:/bin", PRELOAD_VARIABLE: str(install_library())}
    for runtime in "node", "julia":
        write_script(tmp_path / runtime, 'exec "$@"')
    (tmp_path / "ring.c").write_text(RING)
    (plain,) = wide("gcc -rdynamic -o libuv ring.c; gcc -fsanitize=address -o other ring.c; ./libuv")
    script = "node ./libuv; julia ./libuv; ./libuv; ASAN_OPTIONS=detect_leaks=0 node setarch -R ./other"
    assert wide(script, **variables) == ["refused", "refused", plain, plain]


@pytest.mark.needs("gcc")
def test_the_preloaded_library_leaves_other_calls_to_the_c_library_whose_hooks_a_host_needs(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (tmp_path / "next.c").write_text("long syscall(long number) { return number + 1; }")
    (tmp_path / "main.c").write_text("long syscall(long); int main(void) { return syscall(39); }")
    subprocess.run("gcc -shared -fpic -o next.so next.c && gcc main.c", shell=True, cwd=tmp_path, check=True)
    preloads = {"LD_PRELOAD": f"{install_library()} {tmp_path}/next.so"}
    assert subprocess.run([tmp_path / "a.out"], env=preloads, check=False).returncode == 40


def test_only_installed_tools_are_wrapped_and_only_once(tmp_path):
    (tmp_path / "nproc").symlink_to(shutil.which("nproc"))
    once = wide_variables(USABLE, {"PATH": str(tmp_path), "PYTHONPATH": "mine"})
    assert once.keys() == {WIDE_VARIABLE, "PATH", "PYTHONPATH", *OVERSUBSCRIBE}
    assert (once["PATH"], once["PYTHONPATH"]) == (f"{TOOLS}/nproc:{tmp_path}", f"{TOOLS}/python:mine")
    assert once | wide_variables(USABLE, once) == once


@pytest.mark.needs("ninja")
def test_ninja_takes_the_count_unless_it_is_given_one(wide, tmp_path):
    targets = "".join(f"build t{n}: meet\n" for n in range(BUILD_JOBS))
    meet = f"touch $out; until [ $$(ls t* | wc -l) = {BUILD_JOBS} ]; do sleep 0.1; done"  # ends only if all run at once
    (tmp_path / "build.ninja").write_text(f"rule meet\n  command = {meet}\n{targets}")
    wide("timeout 60 ninja")
    alone = "mkdir lock && sleep 0.1 && rmdir lock"  # fails if two run at once
    (tmp_path / "build.ninja").write_text(f"rule meet\n  command = {alone}\n{targets}")
    wide("ninja -j1")


@pytest.mark.needs("cmake", "make")
def test_cmake_builds_with_the_count_unless_it_is_given_one(wide, tmp_path):
    target = "add_custom_target(flags ALL COMMAND printenv MAKEFLAGS)"
    (tmp_path / "CMakeLists.txt").write_text(f"cmake_minimum_required(VERSION 3.12)\nproject(p NONE)\n{target}\n")
    builds = "cmake --build b; cmake --build b -j3; CMAKE_BUILD_PARALLEL_LEVEL=4 cmake --build b"
    words = wide(f"cmake -B b >/dev/null; {builds}; MAKEFLAGS=-j5 cmake --build b")
    assert [word for word in words if word.startswith("-j")] == [f"-j{BUILD_JOBS}", "-j3", "-j4", "-j5"]


@pytest.mark.needs("cmake", "ninja")
def test_cmake_stores_no_wrapper_and_builds_a_preset_with_the_count(wide, tmp_path):
    target = "add_custom_target(level ALL COMMAND env > variables)"
    lines = "cmake_minimum_required(VERSION 3.21)", "project(p NONE)", "find_program(NPROC nproc)", target
    (tmp_path / "CMakeLists.txt").write_text("\n".join(lines))
    configure = {"name": "p", "generator": "Ninja", "binaryDir": "b"}
    for jobs, expected in ({}, [BUILD_JOBS]), ({"jobs": 3}, []):
        build = {"name": "p", "configurePreset": "p"} | jobs
        presets = {"version": 3, "configurePresets": [configure], "buildPresets": [build]}
        (tmp_path / "CMakePresets.json").write_text(json.dumps(presets))
        wide("cmake --preset p; cmake --build --preset p")
        assert wide("sed -n s/^CMAKE_BUILD_PARALLEL_LEVEL=//p b/variables; rm b/variables") == expected
    assert wide(f"! grep -rl {TOOLS.name} b") == []


@installing
def test_meson_stores_no_wrapper_and_tests_with_the_count(wide, tmp_path, path_with_pypi_tools):
    install(["ninja-build"])
    write_script(tmp_path / "meet", f"touch t$1; until [ $(ls t* | wc -l) = {CPUS} ]; do sleep 0.1; done")
    tests = "".join(f"test('{n}', find_program('meet'), args: '{n}')\n" for n in range(CPUS))
    (tmp_path / "meson.build").write_text(f"project('p')\n{tests}")
    assert wide(f"meson setup b >&2; ! grep -rl {TOOLS.name} b", PATH=path_with_pypi_tools) == []
    wide("meson test -C b", PATH=path_with_pypi_tools)


@installing
def test_jest_starts_a_worker_for_each_processor_unless_it_is_told_otherwise(wide, tmp_path):
    if not shutil.which("npm"):
        install(["npm"])
    (tmp_path / "package.json").write_text('{"scripts": {"test": "jest --showConfig"}}')
    subprocess.run([*NPM_INSTALL, "jest@30"], cwd=tmp_path, check=True)
    commands = "npm test; node_modules/.bin/jest --showConfig; npm test -- -w 3"
    script = f"({commands}) | grep maxWorkers | tr -cd '0-9\n'; node -p 'os.availableParallelism()'"
    assert wide(script, npm_config_update_notifier="false") == [CPUS, CPUS, 3, HOME]


@installing
@pytest.mark.parametrize("version", [3, 4])
def test_vitest_starts_a_process_for_each_processor(wide, tmp_path, version):
    if not shutil.which("npm"):
        install(["npm"])
    (tmp_path / "package.json").write_text('{"scripts": {"test": "vitest run --globals"}}')
    subprocess.run([*NPM_INSTALL, f"vitest@{version}"], cwd=tmp_path, check=True)
    note = 'test("t", () => require("fs").writeFileSync("slots/" + process.env.VITEST_POOL_ID, ""))'
    for number in range(CPUS + 1):
        (tmp_path / f"{number}.test.js").write_text(note)
    count = "count() { mkdir slots; npm test -- $1 >log 2>&1; ls slots | wc -l; rm -r slots; }"
    script = f"{count}; count; count --maxWorkers=2; count --pool=threads"
    assert wide(script, npm_config_update_notifier="false") == [CPUS, 2, max(1, HOME - 1)]


@pytest.mark.needs("node")
def test_only_launchers_pass_the_start_up_file_of_node_on(wide, tmp_path):
    """The module stands in for vitest."""
    (tmp_path / "package.json").write_text('{"devDependencies": {"jest": "30"}}')
    (package := tmp_path / "node_modules/vitest").mkdir(parents=True)
    (package / "vitest.mjs").write_text("""
        import { availableParallelism } from "node:os";
        function resolveMaxWorkers() { return availableParallelism() - 1; }
        console.log(process.env.NODE_OPTIONS, resolveMaxWorkers(), availableParallelism());""")
    spawn = 'require("child_process").spawnSync(process.execPath, process.argv.slice(2), {stdio: "inherit"})'
    for name in "npm", "own.js":
        (tmp_path / name).write_text(spawn)
    script = f"node npm {package}/vitest.mjs; node own.js -p process.env.NODE_OPTIONS"
    assert wide(script, NODE_OPTIONS="--no-addons") == ["--no-addons", CPUS, HOME, "--no-addons"]
    (tmp_path / "vitest.config.ts").write_text("export default { test: { pool: 'threads' } }")
    assert wide(script) == ["undefined", HOME - 1, HOME, "undefined"]
    assert wide("node -p 'Error.prepareStackTrace = () => { throw 1 }; os.availableParallelism()'") == [HOME]


POOLS = """
import concurrent.futures as futures, multiprocessing, multiprocessing.pool, os
import library
if __name__ == "__main__":
    with multiprocessing.Pool() as pool, futures.ProcessPoolExecutor() as executor:
        workers = len(multiprocessing.active_children())
        print(workers, executor._max_workers, os.cpu_count(), multiprocessing.cpu_count())
    with multiprocessing.pool.ThreadPool() as threads:
        print(threads._processes, futures.ThreadPoolExecutor()._max_workers, *library.COUNTS)
"""


def test_pools_of_processes_count_the_cluster_and_pools_of_threads_the_node(wide, tmp_path):
    (packages := tmp_path / "site-packages").mkdir()
    (packages / "library.py").write_text("import os, multiprocessing as m; COUNTS = os.cpu_count(), m.cpu_count()")
    (tmp_path / "pools.py").write_text(POOLS)
    plain = wide(f"env -u {WIDE_VARIABLE} python pools.py", PYTHONPATH=str(packages))
    assert wide("python pools.py", PYTHONPATH=str(packages)) == [CPUS] * 4 + plain[4:]
    assert wide("PYTHON_CPU_COUNT=$(nproc --all) python pools.py", PYTHONPATH=str(packages))[2] == os.cpu_count()


def test_linters_that_size_their_own_pools_count_the_cluster(wide, tmp_path):
    """The modules stand in for the real ones, which the next test uses."""
    for name, count in ("flake8/checker", "multiprocessing.cpu_count()"), ("pylint/lint/run", "1"):
        (module := tmp_path / f"site-packages/{name}.py").parent.mkdir(parents=True)
        module.write_text(f"import multiprocessing\ndef _cpu_count(): return {count}")
    code = "import flake8.checker as f, pylint.lint.run as p; print(f._cpu_count(), p._cpu_count())"
    assert wide(f"python -c '{code}'", PYTHONPATH=str(tmp_path / "site-packages")) == [CPUS, CPUS]


INSTALLED_TOOL = """
import multiprocessing, os
from multiprocessing.dummy import Pool
from concurrent.futures import ProcessPoolExecutor
def processes(): return ProcessPoolExecutor(os.cpu_count())._max_workers
def forks(): return multiprocessing.cpu_count() or os.fork()
def renamed(): return Pool(os.cpu_count())._processes
def both(n_threads=0): return n_threads or os.cpu_count() or os.fork()
print(processes(), forks(), renamed(), both())
"""


def test_an_installed_function_that_starts_only_processes_counts_the_cluster(wide, tmp_path):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/tool.py").write_text(INSTALLED_TOOL)
    assert wide("python site-packages/tool.py") == [CPUS, CPUS, os.cpu_count(), os.cpu_count()]


@installing
def test_tox_and_multiprocess_count_the_cluster(wide, tmp_path, path_with_pypi_tools):
    write_script(tmp_path / "meet", f"touch met$1; until [ $(ls met* | wc -l) = {CPUS} ]; do sleep 0.1; done")
    names = ",".join(f"e{number}" for number in range(CPUS))
    steps = "skip_install = true\nallowlist_externals = *\ncommands = timeout 200 ./meet {env_name}"
    (tmp_path / "tox.ini").write_text(f"[tox]\nenv_list = {names}\n[testenv]\n{steps}\n")
    wide("tox -p auto", PATH=path_with_pypi_tools, VIRTUALENV_NO_SEED="1")
    code = "import multiprocess as m; print(m.cpu_count(), m.Pool()._processes, m.pool.ThreadPool()._processes)"
    assert wide(f"python -c '{code}'", PATH=path_with_pypi_tools) == [CPUS, CPUS, os.cpu_count()]


TRACED = """
import os, sys
files = set()
sys.settrace(lambda frame, *_: files.add(frame.f_code.co_filename))
import multiprocessing
multiprocessing.SimpleQueue().put(os.cpu_count())
import colorsys
print(*sorted(file for file in set(files) if "openmosix_" in os.path.basename(file)))
"""


def test_a_tracer_sees_no_file_of_ours(wide):
    modules = "counts", "patching", "queues", "threads", "wide"
    assert " ".join(wide(f"python -c '{TRACED}'")) == " ".join(f"<frozen openmosix_{name}>" for name in modules)


@installing
@pytest.mark.parametrize("settings", ["", "patch = subprocess\nbranch = true"])
def test_a_coverage_report_is_the_same(wide, tmp_path, path_with_pypi_tools, settings):
    (tmp_path / ".coveragerc").write_text(f"[run]\n{settings}\n")
    (tmp_path / "pool.py").write_text("import multiprocessing\nmultiprocessing.SimpleQueue().put(1)\n")
    (tmp_path / "test_it.py").write_text(
        "import os, pool\ndef test_it():\n    assert not os.system('python pool.py')\n"
    )
    command = "python -m pytest -q --cov | grep '%$'"
    assert wide(command, PATH=path_with_pypi_tools) == wide(f"PYTHONPATH= {command}", PATH=path_with_pypi_tools)


UNUSUAL_CALLS = """
import copy, inspect, multiprocessing, os, pickle, sys
with multiprocessing.Pool(1) as pool:
    print(pool.apply(os.cpu_count))
class Machine:
    count = os.cpu_count
print(Machine().count(), copy.deepcopy(os.cpu_count)(), inspect.signature(os.cpu_count))
import numba
pickle.dumps(numba.__spec__)
print(sys.meta_path[0].find_spec(fullname="absent"))
"""


def test_no_caller_and_no_module_of_a_known_name_gets_an_exception(wide, tmp_path):
    (tmp_path / "numba.py").write_text("set_num_threads = print")
    assert wide(f"python -c '{UNUSUAL_CALLS}' 2>&1") == [CPUS, CPUS, CPUS, "()", "None"]
    assert wide("python -v -c 'import numba' 2>&1 | grep -c 'wide: adapting numba failed'") == [1]


def test_an_unknown_runtime_prints_nothing(wide):
    """PyPy lacks sched_getaffinity."""
    start = "python -S -c 'import os, sys; del {}; import sitecustomize; print(os.cpu_count())' 2>&1"
    assert wide(start.format("os.sched_getaffinity")) == [CPUS]
    assert wide(start.format("sys._xoptions")) == wide(start.format("sys._getframe")) == [os.cpu_count()]
    for name in "wide", "patching", "counts", "threads", "libraries":
        ast.parse((TOOLS / f"python/openmosix_{name}.py").read_text(), feature_version=(3, 7))


UPGRADED_MEANWHILE = """
import os, shutil, sys
shutil.rmtree("python")
shutil.copytree(sys.argv[1], "python")
import multiprocessing.queues, multiprocessing.sharedctypes
with multiprocessing.get_context("spawn").Pool() as pool:
    print(pool._processes, pool.apply(os.cpu_count), *sorted(one for one in sys.modules if "openmosix_" in one))
"""


@pytest.mark.history
def test_a_python_that_has_started_before_an_upgrade_finds_its_modules_afterwards(wide):
    release = f"git -C {CHECKOUT} archive --prefix=python/ 15d2a9a9:moscmd/wide_tools/python | tar x"
    job = f"PYTHONPATH=$PWD/python python -c '{UPGRADED_MEANWHILE}' {TOOLS}/python"
    modules = [f"openmosix_{name}" for name in ("pools", "queues", "values", "wide")]
    assert wide(f"{release}; {job}", OPENMOSIX_RUN_DIR="absent") == [CPUS, CPUS, *modules]


def test_queues_are_adapted_only_in_known_releases(wide):
    code = "import sys; sys.version_info = 3, $minor; import multiprocessing.queues as q"
    code += "; print(hasattr(q.Queue.get, '__wrapped__'))"
    assert wide(f'for minor in 7 8 15 16; do python -c "{code}"; done') == ["False", "True", "True", "False"]


FREES_PARTS = """
import multiprocessing.queues
parts, notes = zip(*((b"x" * 8_000_000, "note " * 9000 + str(number)) for number in range(10)))
del parts
print(int(open("/proc/self/statm").read().split()[1]) >> 8)
"""


def test_freed_memory_is_returned_as_without_wide(wide):
    with_mib, without_mib = wide(f"python -c '{FREES_PARTS}'; PYTHONPATH= python -c '{FREES_PARTS}'")
    assert int(with_mib) < int(without_mib) + 8


AS_IF_AWAY = """
import multiprocess.queues, openmosix_queues as adapter
adapter._is_undisturbed = lambda lock: False
def receive(queue, *_):
    adapter.may_repeat = adapter._is_open_pipe(queue._reader) and bool(adapter._repeats.offer())
    with queue._rlock:
        return queue._reader.recv_bytes()
adapter._receive_from_home = type(receive)(receive.__code__, {"__name__": adapter.__name__, "adapter": adapter})
with multiprocess.Pool(1) as pool:
    print(pool.apply(lambda: adapter.may_repeat))
own = multiprocess.SimpleQueue()
own.put(lambda: 7)
print(own.get()(), adapter.may_repeat)
"""


@pytest.mark.needs("python3-multiprocess")
def test_with_multiprocess_only_a_pools_worker_may_repeat_its_tasks(wide):
    """`receive` stands in for home.  A slow test of e2e/ recovers such a pool."""
    assert wide(f"/usr/bin/python3 -c '{AS_IF_AWAY}'") == ["True", 7, "False"]


COUNTS_WORKERS = """
import multiprocessing.process, runpy, sys
start, started = multiprocessing.process.BaseProcess.start, []
multiprocessing.process.BaseProcess.start = lambda process: (started.append(process), start(process))
if __name__ == "__main__":
    try:
        runpy.run_module(sys.argv.pop(1), run_name="__main__")
    finally:
        print(len(started))
"""


@installing
def test_real_linters_start_a_worker_for_each_processor(wide, tmp_path, path_with_pypi_tools):
    (tmp_path / "count.py").write_text(COUNTS_WORKERS)
    for number in range(200):
        (tmp_path / f"m{number}.py").write_text("")
    commands = "black -q", "flake8", "pylint -sn -j0"
    script = "; ".join(f"python count.py {command} m*.py" for command in commands)
    assert wide(script, PATH=path_with_pypi_tools) == [CPUS] * len(commands)


THREADS = """
import multiprocessing, numba, numexpr, pickle, pyarrow, threadpoolctl
threadpoolctl.threadpool_limits(multiprocessing.cpu_count())
print(threadpoolctl.threadpool_info()[0]["num_threads"])
for setter in numba.set_num_threads, numexpr.set_num_threads, pyarrow.set_cpu_count:
    pickle.loads(pickle.dumps(setter))(multiprocessing.cpu_count())
print(numba.get_num_threads(), numexpr.get_num_threads(), pyarrow.cpu_count())
numba.njit(lambda: numba.set_num_threads(1))()
print(numba.get_num_threads())
"""


@installing
def test_libraries_keep_their_threads_within_the_node(wide, tmp_path, path_with_pypi_tools):
    (tmp_path / "job.py").write_text(THREADS)
    assert wide("python job.py", PATH=path_with_pypi_tools) == [HOME, HOME, HOME, HOME, 1]


def test_only_numbers_of_threads_that_may_stem_from_the_count_are_limited(wide, tmp_path):
    (tmp_path / "torch.py").write_text("set_num_threads = print")
    (tmp_path / "job.py").write_text("""
import os, torch
torch.set_num_threads(999)
torch.set_num_threads(os.cpu_count() - 1)
os.environ["OMP_NUM_THREADS"] = str(os.cpu_count())
import decimal
print(os.environ["OMP_NUM_THREADS"], os.environ["MKL_NUM_THREADS"])
""")
    assert wide("python job.py", MKL_NUM_THREADS="999") == [999, HOME, HOME, 999]


def test_binding_to_a_processor_of_another_node_fails_with_a_hint(wide):
    assert "--wide," in wide("! python -c 'import os; os.sched_setaffinity(0, [1000 * os.cpu_count()])' 2>&1")


DASK = """
from distributed import LocalCluster
for options in {}, {"threads_per_worker": 1}, {"n_workers": 1}, {"processes": False}:
    with LocalCluster(host="127.0.0.1", protocol="tcp", dashboard_address=None, **options) as cluster:
        worker = cluster.workers[0]
        print(len(cluster.workers), cluster.new_spec["options"]["nthreads"], worker.memory_manager.memory_limit)
"""


@installing
def test_dask_starts_more_workers_of_the_same_size(wide, path_with_pypi_tools):
    command = f"unshare -n sh -c 'ip link set lo up; python -W ignore -c \"$0\"' '{DASK}'"
    plain = wide(f"env -u {WIDE_VARIABLE} {command}", PATH=path_with_pypi_tools)
    assert wide(command, PATH=path_with_pypi_tools) == [CPUS // plain[1], *plain[1:3], CPUS, *plain[4:]]


def test_python_keeps_its_path_and_its_own_sitecustomize(wide, tmp_path):
    show = "import sys, sitecustomize; print(*sys.path)"
    assert wide(f"python -c '{show}'") == wide(f"PYTHONPATH= python -c '{show}'".replace(", sitecustomize", ""))
    (tmp_path / "sitecustomize.py").write_text("import os; print('mine'); os.cpu_count = lambda: 1")
    script = "python -c 'import os, sitecustomize; print(os.cpu_count(), sitecustomize.__file__)'"
    assert wide(script, PYTHONPATH=str(tmp_path)) == ["mine", 1, f"{tmp_path}/sitecustomize.py"]


def test_pytest_starts_a_worker_for_each_processor_of_the_cluster(wide, tmp_path):
    hook = "def pytest_configure(config):\n    print(config.option.numprocesses, flush=True)\n    os._exit(0)\n"
    (tmp_path / "conftest.py").write_text(f"import os\n{hook}")
    command = "python -m pytest -s -p xdist.plugin -n auto"
    script = f"{command}; PYTEST_XDIST_AUTO_NUM_WORKERS=3 {command}"
    assert wide(script, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1") == [CPUS, 3]


@installing
def test_gnu_parallel_has_a_slot_for_each_processor_unless_it_is_told_otherwise(wide):
    install(["parallel"])
    slot = "slot() { sleep 3; echo $1; }; export -f slot"
    most = f"most() {{ seq {CPUS + 1} | parallel $1 slot {{%}} | sort -n | tail -1; }}"
    script = f"{slot}; {most}; most; most -j-1; most -j3; mkdir -p .parallel; echo -j4 >.parallel/config; most"
    assert wide(script) == [CPUS, CPUS - 1, 3, 4]


@installing
def test_cargo_takes_the_count_unless_it_is_configured(wide, tmp_path):
    install(["cargo"])
    wide("cargo init -q --lib --vcs none --name p p")
    (tmp_path / "p/build.rs").write_text('fn main() { std::fs::write("jobs", std::env::var("NUM_JOBS").unwrap()); }')
    build = "jobs() { rm -rf target; RUSTFLAGS=-Awarnings cargo check -q $1; cat jobs; echo; }; cd p"
    configure = "mkdir -p ../.cargo; printf '[build]\\njobs = 5\\n' >../.cargo/config.toml"
    assert wide(f"{build}; jobs; jobs -j3; CARGO_BUILD_JOBS=4 jobs; {configure}; jobs") == [JOBS, 3, 4, 5]


PSUTIL_USER = """
import psutil
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
def processes(): return ProcessPoolExecutor(psutil.cpu_count())._max_workers
def threads(): return ThreadPoolExecutor(psutil.cpu_count())._max_workers
"""


@installing
def test_psutil_counts_the_cluster_for_a_pool_of_processes_but_not_of_threads(wide, tmp_path, path_with_pypi_tools):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/tool.py").write_text(PSUTIL_USER)
    script = "cd site-packages; python -c 'import tool; print(tool.processes(), tool.threads())'"
    assert wide(script, PATH=path_with_pypi_tools) == [CPUS, os.cpu_count()]


@installing
def test_mypy_takes_the_count_for_auto_and_keeps_its_threads(wide, path_with_pypi_tools):
    show = f"print(main.process_options(sys.argv[1:])[1].num_workers, util.get_available_threads() <= {HOME})"
    mypy = f"python -c 'import sys; from mypy import main, util; {show}' -m a"
    script = f"{mypy} -n auto; MYPY_NUM_WORKERS=auto {mypy}; {mypy} -n 3; {mypy}"
    assert wide(script, PATH=path_with_pypi_tools) == [*2 * [min(8, CPUS), "True"], 3, "True", 0, "True"]


DJANGO_WORKER = """
import multiprocessing, re, django.conf
from django.test import runner
django.conf.settings.configure()
multiprocessing.set_start_method("fork")
counter = multiprocessing.Value("i", 4)
runner.ParallelTestSuite.init_worker(counter, used_aliases=[])
touched = re.findall(r"/pym-.*?Rss: +(\\d+)", open("/proc/self/smaps").read(), re.DOTALL)
print(runner.get_max_test_processes(), *touched, counter.value)
"""


@installing
def test_django_takes_the_count_and_its_workers_hold_no_shared_page(wide, tmp_path, path_with_pypi_tools):
    (tmp_path / "worker.py").write_text(DJANGO_WORKER)
    assert wide("python worker.py", PATH=path_with_pypi_tools) == [CPUS, 0, 5]


JOBLIB = """
import joblib, multiprocessing, numpy, threadpoolctl
def blas_threads():
    return numpy.ones(1).size * threadpoolctl.threadpool_info()[0]["num_threads"]
print(blas_threads())
for n_jobs in 2, -1:
    print(*joblib.Parallel(n_jobs)([joblib.delayed(blas_threads)()]), len(multiprocessing.active_children()))
with joblib.parallel_config("threading"):
    print(joblib.effective_n_jobs(-1))
"""


@installing
def test_joblib_starts_workers_for_the_cluster_and_threads_for_the_node(wide, tmp_path, path_with_pypi_tools):
    (tmp_path / "job.py").write_text(JOBLIB)
    plain = wide(f"env -u {WIDE_VARIABLE} python job.py", PATH=path_with_pypi_tools)
    assert wide("python job.py", PATH=path_with_pypi_tools) == [*plain[:3], 1, CPUS, plain[5]]
    assert wide("python job.py", PATH=path_with_pypi_tools, LOKY_MAX_CPU_COUNT="3")[4] == 3


@installing
def test_snakemake_uses_all_cores_of_the_cluster_and_threads_for_a_node(wide, tmp_path, path_with_pypi_tools):
    rule = 'rule all:\n    threads: 1000\n    shell: "echo {workflow.cores} $OMP_NUM_THREADS"\n'
    (tmp_path / "Snakefile").write_text(rule)
    options = "all --cores all", "-call", "--cores=all --max-threads 1", "-c 1"
    script = "; ".join(f"snakemake {one}" for one in options)
    assert wide(script, PATH=path_with_pypi_tools) == [CPUS, HOME, CPUS, HOME, CPUS, 1, 1, 1]


R_COUNTS = """
in_package <- local(function() parallel::detectCores(), asNamespace("stats"))
future::plan("multisession")
cat(parallel::detectCores(), future::nbrOfWorkers(), in_package(), getOption("repos")[["CRAN"]], "")
options(mc.cores = 3)
cat(future::availableCores())
"""


@installing
def test_r_starts_workers_for_the_cluster_and_keeps_its_site_profile(wide, tmp_path):
    install(["r-base-core", "r-cran-future"])
    (tmp_path / "counts.R").write_text(R_COUNTS)
    plain = wide(f"env -u R_PROFILE -u {WIDE_VARIABLE} Rscript counts.R")
    assert wide("Rscript counts.R") == [CPUS, CPUS, *plain[2:4], 3]
    (tmp_path / "mine.R").write_text("cat('mine ')\n")
    assert wide("Rscript -e 'cat(1)'", R_PROFILE="mine.R") == ["mine", 1]


@pytest.mark.needs("Rscript", "python3-joblib")
def test_debians_r_and_joblib_count_the_cluster(wide):
    jobs = "import joblib, multiprocessing as m; joblib.Parallel(-1)([joblib.delayed(int)()])"
    assert wide(f"/usr/bin/python3 -c '{jobs}; print(len(m.active_children()))'") == [CPUS]
    assert wide("Rscript -e 'cat(parallel::detectCores())'") == [CPUS]


@pytest.mark.needs("octave-cli")
def test_octave_counts_the_cluster(wide):
    script = """octave-cli -q --eval 'clear all; disp([nproc, nproc("current")])'"""
    assert wide(f"{script}; OMP_NUM_THREADS=1 {script}") == [CPUS, HOME, 1, HOME]


def test_the_wheel_from_which_every_installation_is_made_has_the_tools(tmp_path):
    source = tmp_path / "source"
    for directory in "moscmd", "scripts":
        shutil.copytree(CHECKOUT / directory, source / directory, ignore=shutil.ignore_patterns("__pycache__"))
    project = (CHECKOUT / "pyproject.toml").read_text().replace('dynamic = ["version"]', 'version = "1"')
    (source / "pyproject.toml").write_text(project.replace('readme = "README.md"', ""))
    build = [sys.executable, "-c", "from setuptools import build_meta; build_meta.build_wheel('..')"]
    subprocess.run(build, cwd=source, capture_output=True, check=True)
    with zipfile.ZipFile(next(tmp_path.glob("*.whl"))) as wheel:
        packed = {one.filename: bool(one.external_attr >> 16 & 1) for one in wheel.infolist()}
    files = [one for one in (source / "moscmd" / TOOLS.name).rglob("*") if one.is_file()]
    assert {str(one.relative_to(source)): bool(one.stat().st_mode & 1) for one in files}.items() <= packed.items()


@pytest.mark.parametrize(
    ("command", "script", "is_preloaded"),
    [
        ("/opt/js/bin/node a.js", "", True),
        ("sh -c '~/bin/julia; true'", "", True),
        ("./job", "#!/usr/bin/node\n", True),
        ("bash job", 'NODE="$HOME/js/bin/node"', True),
        ("./job", "#!/usr/bin/env node\n// /opt/node/lib /a/node_modules /a/node.js", False),
        ("cat fifo .", "", False),
    ],
)
def test_a_runtime_that_is_named_by_a_path_gets_the_library(tmp_path, monkeypatch, command, script, is_preloaded):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", {"PATH": "/nowhere", "XDG_CACHE_HOME": str(tmp_path)})
    (tmp_path / "job").write_text(script)
    os.mkfifo("fifo")
    _avoid_io_uring(shlex.split(command))
    assert ("LD_PRELOAD" in os.environ) == is_preloaded
