"""Puts the programs from the folder that ./build was given into the wheel, as scripts for this platform."""

import os
import re
import sysconfig
from pathlib import Path
from typing import Any, override

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Programs(BuildHookInterface[Any]):
    @override
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if "UNANIMO_PROGRAMS" not in os.environ:
            raise SystemExit("the folder of the programs is not known: run ./build FOLDER")
        for name in ("unanimo", "unanimo-agent", "unanimo-conform"):
            program = Path(os.environ["UNANIMO_PROGRAMS"], name)
            if not (program.is_file() and os.access(program, os.X_OK)):
                raise SystemExit(f"{program} is not a program: run `cargo build --release`, and give target/release")
            build_data["shared_scripts"][str(program)] = name
        build_data["pure_python"] = False
        build_data["tag"] = "py3-none-" + re.sub(r"[-.]", "_", sysconfig.get_platform())
