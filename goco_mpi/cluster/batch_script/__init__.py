"""Render batch scripts: `job` describes a job, one module per scheduler has its options, `render` writes the text.

`launch` starts the ranks, `container` shows them their files, `supervise` waits for them, and `restart` requeues.
Nothing here reads files, the clock or the environment. The command is `goco_mpi.cli.jobscript`.
"""
