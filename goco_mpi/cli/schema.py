"""The command ``goco schema``: print the JSON schema of the experiment file."""

import argparse
import json


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.config.json_schema import json_schema

    print(json.dumps(json_schema(), indent=1))
    return 0
