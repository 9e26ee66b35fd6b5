"""The committed machine code is what its C source gives."""

import runpy

import pytest

from tests.support.paths import CHECKOUT

GENERATOR = runpy.run_path(str(CHECKOUT / "packaging/machine_code.py"))
ADVICE = "run .venv/bin/python packaging/machine_code.py"
each_program = pytest.mark.parametrize("program", GENERATOR["PROGRAMS"], ids=lambda program: program.source.name)


def test_every_c_file_of_the_product_is_known_to_the_generator():
    sources = {source for package in ("migrated", "moscmd") for source in (CHECKOUT / package).rglob("*.c")}
    assert sources == {program.source for program in GENERATOR["PROGRAMS"]}


@each_program
def test_the_source_has_not_changed_since_it_was_compiled(program):
    assert runpy.run_path(str(program.module))["SOURCE_SHA256"] == GENERATOR["source_digest"](program.source), ADVICE


@each_program
@pytest.mark.needs("gcc")
def test_the_source_compiles_and_the_same_compiler_gives_the_same_bytes(program):
    text = GENERATOR["module_text"](program)
    is_same_compiler = runpy.run_path(str(program.module))["COMPILER_VERSION"] == GENERATOR["compiler_version"]()
    assert (text == program.module.read_text()) == is_same_compiler, ADVICE
