"""The shell code that gives each rank its node, its cores, its container and the variables of the job.

The script does not know which MPI library the prologue loads. So it sets the variables of all launchers, each of which
ignores those of the others. They follow the prologue, as the modules of a site often set them for other programs.

References
----------
https://docs.open-mpi.org/en/v5.0.8/launching-apps/prerequisites.html, and mpirun(1) of Open MPI 4.1
Intel MPI Library Developer Guide for Linux, "Job Schedulers Support"
"""

import shlex
import textwrap

from goco_mpi.cluster.batch_script.job import SRUN, Job, Scheduler
from goco_mpi.cluster.batch_script.supervise import KILL_S

ASK_S = 60
"""Seconds after which a script goes on with the answers that it has from the other nodes."""
_COUNT_DOMAINS = 'grep -ls "[0-9]" /sys/devices/system/node/node*/cpulist | wc -l'
_OWN_CORES = "$(env -u OMP_NUM_THREADS nproc)"  # nproc would print that variable
_NOT_FORWARDED = "_|SHLVL|HOST|HOSTNAME|(OMPI|PMIX|PRTE_MCA|SLURM|SLURMD)_.*"
"""Variables that belong to one host or process, or that Open MPI handles itself."""
_WHOLE_NODES = "unset SLURM_EXACT; export SLURM_WHOLE=1 SLURM_CPU_BIND=none # each task may use all cores of its node"
"""Variables instead of options, as mpiexec calls srun itself, and as a Slurm before 20.11 would refuse ``--whole``."""
_MPIEXEC = 'mpiexec ${options[@]+"${options[@]}"}'  # with set -u, a bash before 4.4 refuses an empty array


def has_trials(job: Job) -> bool:
    """Return whether the script finds out how its MPI library starts: by a protocol of srun, or else by mpiexec."""
    return job.launcher == SRUN and not job.mpi


def launch_function(job: Job, scheduler: Scheduler) -> str:
    """Render the function ``launch``, and the settings of its launchers."""
    mpiexec = f"""\
trap '' USR1 # some schedulers send it to mpiexec too; goco does not ignore it
exec {_MPIEXEC} -n "$ranks" "$@\""""
    if has_trials(job):
        fallback = f"prepare_mpiexec() {{\n{_indent(_mpiexec_settings(job, scheduler))}\n}}"
        settings = f"{_srun_settings(job)}\n\n{fallback}"
        command = f'if [ "$protocol" = mpiexec ]; then\n{_indent(mpiexec)}\nfi\n{_srun(job)}'
    elif job.launcher == SRUN:
        settings, command = _srun_settings(job), _srun(job)
    else:
        settings, command = _mpiexec_settings(job, scheduler), mpiexec
    return f"""\
{settings}

launch() {{ # launch RANKS COMMAND...: start the ranks; replaces this shell
    local ranks=$1
    shift
{_indent(command)}
}}
"""


def first_launch(job: Job, goco: str) -> str:
    """Render the call of ``goco info``, which is also the trial of each launcher."""
    info = f"launch {job.n_ranks} {goco} info"
    if not has_trials(job):
        return f"({info})\n"
    return f"""\
# srun uses the protocol that the site has chosen, unless the MPI library only starts with another one, or by mpiexec.
for protocol in '' pmi2 pmix mpiexec; do
    [ "$protocol" != mpiexec ] || prepare_mpiexec
    if info=$({info} 2>&1); then
        chosen=${{protocol/mpiexec/none works, so the launcher is mpiexec}}
        printf '%s\\n' "$info" "     srun --mpi  ${{chosen:-default}}"
        break
    fi
    [ -z "$stopped" ] || break
    [ "$protocol" != mpiexec ] || echo "goco: neither srun nor mpiexec has started the ranks. The reason follows." >&2
    protocol=''
done
"""


def _srun_settings(job: Job) -> str:
    """Render the array ``cores``, with the options of srun for the cores of a rank.

    ``--cpus-per-task`` is one number for all nodes. So ranks are only bound to their part if the nodes have one size.
    """
    per_node = job.ranks_per_node
    # Successive ranks share a node, and each gets successive cores: a NUMA domain, if the numbers agree.
    blocks = ' --distribution=block:block --cpu-bind="${SLURM_CPU_BIND:-cores}"' if per_node > 1 else ""
    if job.cores is not None:
        return f"cores=(--cpus-per-task={job.rank_cores}{blocks})"
    unbound = f"{_WHOLE_NODES}\ncores=(--distribution=block)"
    if per_node == 1:
        return unbound
    return f"""\
if [[ $SLURM_JOB_CPUS_PER_NODE = *,* ]]; then # nodes of several sizes, as in 48,32(x3)
{_indent(unbound)}
else
    size=${{SLURM_JOB_CPUS_PER_NODE%%(*}}
    cores=(--cpus-per-task=$((size > {per_node} ? size / {per_node} : 1)){blocks})
fi"""


def _srun(job: Job) -> str:
    protocol = f"--mpi={job.mpi}" if job.mpi else '${protocol:+"--mpi=$protocol"}'
    per_node = job.ranks_per_node
    nodes = '"$ranks"' if per_node == 1 else f"$((ranks / {per_node}))"
    return (
        f'exec srun {protocol} --nodes={nodes} --ntasks="$ranks" --ntasks-per-node={per_node} \\\n'
        f'    "${{cores[@]}}" --kill-on-bad-exit=1 "$@"'
    )


def _mpiexec_settings(job: Job, scheduler: Scheduler) -> str:
    per_node = job.ranks_per_node
    lines = [
        "# Open MPI and Intel MPI would fill the first node with ranks. They and Cray's PALS would bind each rank.",
        _open_mpi_policy(f"ppr:{per_node}:node", "none"),
        f"export I_MPI_PERHOST={per_node} I_MPI_JOB_RESPECT_PROCESS_PLACEMENT=0 I_MPI_PIN=0",
        f"export PALS_PPN={per_node} PALS_CPU_BIND=none HYDRA_BINDING=none",
    ]
    if SRUN in scheduler.launchers:
        lines.append(_WHOLE_NODES)
    lines += [_hostfile(job, scheduler) if scheduler.hostfile else "options=()", _forwarded_variables()]
    if per_node > 1:
        lines.append(_binding_to_domains(job))
    return "\n".join(lines)


def _open_mpi_policy(mapping: str, binding: str) -> str:
    """Render a policy by the names of Open MPI 4 and of Open MPI 5."""
    return (
        f"export OMPI_MCA_rmaps_base_mapping_policy={mapping} OMPI_MCA_hwloc_base_binding_policy={binding}\n"
        f"export PRTE_MCA_rmaps_default_mapping_policy={mapping} PRTE_MCA_hwloc_default_binding_policy={binding}"
    )


def _hostfile(job: Job, scheduler: Scheduler) -> str:
    """Render the file of hosts. It stays in the temporary directory, as a trap would replace that of the prologue."""
    return f"""\
# MPICH starts a rank for each line, and the file of the scheduler may have a line for each core.
hosts=$(mktemp) || exit
awk '!seen[$1]++ {{ for (i = 0; i < {job.ranks_per_node}; i++) print $1 }}' "${scheduler.hostfile}" >"$hosts" || exit
options=(--hostfile "$hosts")"""


def _forwarded_variables() -> str:
    """Render the variables for Open MPI, with those that the site has put into its ``mca_base_env_list``.

    Version 4 refuses ``-x`` beside such a list. Version 5 takes no other delimiter than ``;``, which values may have.
    Given only a name in the list, both take a value with ``=`` for another variable.
    """
    return f"""\
# Open MPI may start its daemons by ssh, which drops all variables. Version 4 then does not even find them.
names=$(compgen -e | grep -vxE '{_NOT_FORWARDED}')
list=$(ompi_info --parsable --param mca base --level 9 2>/dev/null | sed -n 's/.*_env_list:value://p' | tr -d '"')
IFS=';' read -ra entries <<<"${{OMPI_MCA_mca_base_env_list:-${{list:-PATH}}}}"
if [[ $(mpiexec --version 2>&1) = *'(Open MPI) '[5-9]* ]]; then
    for name in $names "${{entries[@]}}"; do options+=(-x "$name"); done
    unset OMPI_MCA_mca_base_env_list
else
    for name in $names; do
        if [[ ${{!name}} = *=* ]]; then entries+=("$name=${{!name}}"); else entries+=("$name"); fi
    done
    list=$(IFS=$'\\x1f' && echo "${{entries[*]}}")
    export OMPI_MCA_mca_base_env_list=$list OMPI_MCA_mca_base_env_list_delimiter=$'\\x1f'
fi
if orted=$(dirname "$(type -P mpiexec)")/orted && [ -x "$orted" ]; then
    export OMPI_MCA_orte_launch_agent="$orted" ${{LD_LIBRARY_PATH:+"OMPI_MCA_plm_rsh_pass_libpath=$LD_LIBRARY_PATH"}}
fi"""


def _binding_to_domains(job: Job) -> str:
    """Render the binding by mpiexec. With fewer ranks than NUMA domains, or a part of a node, it would waste cores."""
    ask = f"timeout --foreground -k {KILL_S} {ASK_S} {_MPIEXEC} -n {job.n_ranks}"
    return f"""\
# On whole nodes that all have one rank per NUMA domain, each rank stays in its domain.
count='{_COUNT_DOMAINS}'
ask() {{ # the launcher of Open MPI 5 may hang if a rank ends at once
    {ask} sh -c "$count; sleep 1" 2>/dev/null
}}
if [ "$(sh -c "$count")" -eq {job.ranks_per_node} ] && [ "{_OWN_CORES}" -eq "$(getconf _NPROCESSORS_ONLN)" ] &&
    [ "$(ask | sort -u)" = {job.ranks_per_node} ]; then
{_indent(_open_mpi_policy("ppr:1:numa", "numa"))}
    export I_MPI_PIN=1 I_MPI_PIN_DOMAIN=numa PALS_CPU_BIND=numa HYDRA_BINDING=numa
fi"""


def _indent(code: str) -> str:
    return textwrap.indent(code, "    ")


# --- the files of a job in its container, as Apptainer itself binds little more than the home ---


def container_command(job: Job) -> list[str]:
    """Return the words before a command that runs in the container; none without a container."""
    return ["apptainer", "exec", '"${binds[@]}"', shlex.quote(job.container)] if job.container else []


def container_binds(job: Job) -> list[str]:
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
