# goco jobscript kubernetes experiments/train.toml --nodes 4 --cores 8 --memory 16G --container registry.example/goco:0.6.0 --time 00:30:00 --requeue
apiVersion: kubeflow.org/v2beta1
kind: MPIJob
metadata:
  name: "train"
spec:
  mpiImplementation: MPICH
  slotsPerWorker: 1
  launcherCreationPolicy: WaitForWorkersReady
  runPolicy:
    backoffLimit: 5 # restarts after a failure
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
              leave() { code=$?; [ "$code$unfinished" != 3 ] || code=0; exit "$code"; } # 0 after a stop file
              out=runs/train
              supervise mpiexec -n 4 env PATH="$PATH" OMP_NUM_THREADS=8 GOCO_RANKS_PER_NODE=1 GOCO_JOB_END_TIME="$end" goco run experiments/train.toml --out "$out" --ranks 4 --resume || leave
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
