"""The shell code that shows the files of a job to its container. Apptainer itself binds little more than the home."""

import shlex

from goco_mpi.cluster.batch_script.job import Job


def command(job: Job) -> list[str]:
    """Return the words before a command that runs in the container; none without a container."""
    return ["apptainer", "exec", '"${binds[@]}"', shlex.quote(job.container)] if job.container else []


def binds(job: Job) -> list[str]:
    """Render the array ``binds``, if there is a container. A run also writes beside its directory."""
    if not job.container:
        return []
    inputs = shlex.join(dict.fromkeys((job.experiment, *job.inputs)))
    outs = shlex.join(dict.fromkeys(run.out for run in job.runs))
    return [
        f"""\
names() {{ # names PATH: print a path, and each path that its links lead to
    local path rest=''
    path=$(realpath -ms -- "$1") && printf '%s\\n' "$path"
    while [ -n "$path" ]; do
        if [ -L "$path" ] && [ -e "$path" ]; then
            names "$(cd -P "${{path%/*}}/" && realpath -ms -- "$(readlink "$path")")$rest"
        fi
        rest=/${{path##*/}}$rest path=${{path%/*}}
    done
}}

# The container sees the working directory, the files that the runs read, and the directories that have the runs.
inputs=("$PWD" {inputs}) outs=({outs}) binds=()
while read -r path; do # --bind would split a path at a comma or a colon
    [[ ! -e $path || $path = / || $path = "$PWD"/* || $path = *[,:]* ]] || binds+=(--bind "$path")
done < <({{
    for path in "${{inputs[@]}}"; do names "$path"; done
    for path in "${{outs[@]}}"; do mkdir -p -- "$(dirname -- "$path")"; names "$path" | sed 's,/[^/]*$,,'; done
}} | sort -u)
"""
    ]
