# goco jobscript kubernetes experiments/weak_scaling.toml --nodes 4 --cores 8 --memory 16G --container registry.example/goco:0.6.0 --scaling weak --time 00:30:00
apiVersion: kubeflow.org/v2beta1
kind: MPIJob
metadata:
  name: "weak-scaling"
spec:
  mpiImplementation: MPICH
  slotsPerWorker: 1
  launcherCreationPolicy: WaitForWorkersReady
  runPolicy:
    backoffLimit: 0 # restarts after a failure
    cleanPodPolicy: Running
  mpiReplicaSpecs:
    Launcher:
      replicas: 1
      restartPolicy: Never # a restart is a new pod, with the whole time limit
      template:
        spec:
          activeDeadlineSeconds: 2400 # the run stops by itself before; 600 s are for the start
          containers:
          - name: launcher
            image: "registry.example/goco:0.6.0"
            workingDir: /work
            volumeMounts:
            - name: work
              mountPath: /work
            command:
            - /bin/sh
            - -euc
            - |
              tries=30
              until mpiexec -n 4 env PATH="$PATH" OMP_NUM_THREADS=8 GOCO_RANKS_PER_NODE=1 goco info; do # new pods may not be reachable yet
                  tries=$((tries - 1))
                  [ "$tries" -gt 0 ]
                  sleep 2
              done
              end=$(($(date +%s) + 1800)) # goco stops before and saves its result
              has_result() { # whether this launch has written its final record
                  [ ! -e "$out.status/job" ] && [ ! -e "$out/.status/job" ] && [ -e "$out/run.json" ] &&
                      [ "$(cksum <"$out/run.json")" != "$earlier" ] && ! grep -q '"provisional": true' <"$out/run.json"
              }

              out='' stopped='' run='' absent='' unfinished=''
              supervise() { # supervise COMMAND...: launch the run in $out, and return the exit code that its files show
                  # $out.ended is written before an abort: the exit code, then RANK HOST of each unresponsive rank.
                  if grep -qsvE '^[0-9]+( .*)?$' -- "$out.ended"; then
                      echo "goco: $out.ended was not written by goco, which needs that name. Move it away." >&2
                      return 2
                  fi
                  rm -f -- "$out.ended" || return
                  earlier=$(cksum 2>/dev/null <"$out/run.json") pauses=0 over_s=0
                  if [ -n "$stopped" ]; then
                      echo "goco: the run in $out is not started, as the job was stopped." >&2
                      unfinished=signal
                      return 3
                  fi
                  [ -z "$absent" ] || { echo "goco: the next run is not started, as a node was unresponsive." >&2; return 1; }
                  "$@" &
                  run=$!
                  [ -z "$stopped" ] || stop # the signal came before the process was known
                  while kill -0 "$run" 2>/dev/null && [ "$over_s" -le 20 ]; do
                      sleep 0.2
                      pauses=$((pauses + 1))
                      [ $((pauses % 10)) -eq 0 ] || continue
                      if [ -e "$out.ended" ] || has_result; then over_s=$((over_s + 2)); else over_s=0; fi
                  done
                  if kill "$run" 2>/dev/null; then
                      echo "goco: the run has been over for 20 s. Ending its launcher." >&2
                      sleep 3
                      kill -KILL "$run" 2>/dev/null
                      code=137
                  else
                      wait "$run"
                      code=$?
                  fi
                  run=''
                  ls -- "$(dirname -- "$out")" "$out" >/dev/null 2>&1 # NFS then shows new files
                  [ "$(cksum 2>/dev/null <"$out/run.json")" = "$earlier" ] ||
                      unfinished=$(sed -nE 's/^    "stopped_by": "(signal|stop_file|scheduler)".*/\1/p' <"$out/run.json")
                  [ "$unfinished" != stop_file ] || unfinished=${stopped:+signal} # the file of a user ends only its own run
                  if [ -s "$out.ended" ]; then
                      { read -r code; absent=$(cut -d' ' -f2); } <"$out.ended"
                  elif [ "$code" -ne 1 ] && [ "$code" -ne 2 ] && has_result; then
                      recorded=$(sed -nE 's/^    "exit_code": ([0-9]+).*/\1/p' <"$out/run.json")
                      code=${recorded:-$code}
                  fi
                  return "$code"
              }
              stop() { stopped=yes; [ -z "$run" ] || kill "$run" || true; }
              trap stop TERM # only this shell receives it
              leave() { exit "$?"; }
              skipped=0
              go_on() { # go_on CODE: a biased or slow method is a result, and the stop file ends only its own run
                  code=$1
                  [ "$code" -ne 4 ] || return 0
                  [ "$code$unfinished" = 3 ] || return "$code"
                  skipped=3
              }
              out=runs/weak_scaling/1
              supervise mpiexec -n 1 env PATH="$PATH" OMP_NUM_THREADS=8 GOCO_RANKS_PER_NODE=1 GOCO_JOB_END_TIME="$end" goco run experiments/weak_scaling.toml --out "$out" --ranks 1 --resume --set data.synthetic.n_samples=10000 --set data.shards=8 || go_on $? || leave
              out=runs/weak_scaling/2
              supervise mpiexec -n 2 env PATH="$PATH" OMP_NUM_THREADS=8 GOCO_RANKS_PER_NODE=1 GOCO_JOB_END_TIME="$end" goco run experiments/weak_scaling.toml --out "$out" --ranks 2 --resume --set data.synthetic.n_samples=20000 --set data.shards=16 || go_on $? || leave
              out=runs/weak_scaling/4
              supervise mpiexec -n 4 env PATH="$PATH" OMP_NUM_THREADS=8 GOCO_RANKS_PER_NODE=1 GOCO_JOB_END_TIME="$end" goco run experiments/weak_scaling.toml --out "$out" --ranks 4 --resume --set data.synthetic.n_samples=40000 --set data.shards=32 || go_on $? || leave
              (exit "$skipped") || leave
          volumes:
          - name: work
            persistentVolumeClaim:
              claimName: "goco"
    Worker:
      replicas: 4
      restartPolicy: OnFailure
      template:
        spec:
          containers:
          - name: worker
            image: "registry.example/goco:0.6.0"
            workingDir: /work
            volumeMounts:
            - name: work
              mountPath: /work
            command: [/usr/sbin/sshd, -De]
            resources:
              limits:
                cpu: 8
                memory: 16Gi
          volumes:
          - name: work
            persistentVolumeClaim:
              claimName: "goco"
