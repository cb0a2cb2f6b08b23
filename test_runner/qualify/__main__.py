import sys
from pathlib import Path

from qualify.cli import main
from qualify.suites import SUITES

sys.exit(main(Path(__file__).resolve().parents[2], SUITES))
