# Short names for what scripts/ does; every one makes its own environment first.
PARTS = lint type docs unit property sim crash compat integration console hostile prove chaos mutants
# One lock serves all systems. It includes setuptools, which builds SOS, and the extra `queues`,
# which the images have.
LOCK = echo setuptools | uv pip compile --quiet --upgrade --universal \
	--extra queues --generate-hashes --no-header -
.PHONY: help check full all demo bench lock $(PARTS)

help:
	@echo "make check         lint, types and fixed tests of every feature"
	@echo "make full          everything that continuous integration runs"
	@echo "make all           every test"
	@echo "make demo          three nodes on this machine"
	@echo "make bench         SOS beside the other stores that are installed"
	@echo "make lock          newest versions of all packages into the lock files (needs uv)"
	@echo "make PART          one part: $(PARTS)"

check:
	python3 scripts/check.py

full:
	python3 scripts/check.py --full

all:
	python3 scripts/check.py --all

demo:
	python3 scripts/demo.py

bench:
	python3 scripts/bench.py

lock:
	$(LOCK) --output-file requirements.lock pyproject.toml
	$(LOCK) --extra dev --output-file requirements-dev.lock pyproject.toml

$(PARTS):
	python3 scripts/check.py $(if $(filter $@,lint type docs),$@,tests/$@)
