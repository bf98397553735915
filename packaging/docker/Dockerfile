# In a clone: docker build --file packaging/docker/Dockerfile --tag goco .
#
# For goco jobscript kubernetes. The MPI operator mounts ssh keys, with which the launcher starts the ranks as root.
FROM python:3.14-slim
COPY setup.cfg setup.py MANIFEST.in pyproject.toml README.md LICENSE /source/
COPY goco_mpi /source/goco_mpi
# gcc is for the kernels of gradients. pip goes on without them, so the import checks that they are there.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends gcc libc6-dev openssh-client openssh-server \
    && python -m pip install --no-cache-dir '/source[mpich,report]' \
    && python -c 'import goco_mpi.compute._kernels' \
    && apt-get purge --yes --auto-remove gcc libc6-dev \
    && rm -rf /source /var/lib/apt/lists/*
# The keys are links to files that sshd would refuse, and the hosts of a job are new each time.
RUN mkdir -p /run/sshd \
    && echo 'StrictModes no' > /etc/ssh/sshd_config.d/goco.conf \
    && printf 'StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n' > /etc/ssh/ssh_config.d/goco.conf
