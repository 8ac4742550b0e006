QUICK = ["tests/unit/base"]
FULL = [*QUICK, "tests/unit"]
