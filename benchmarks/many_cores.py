"""The threads and the bits of a run, a sweep and a real run on a Linux machine that pretends to have 128 cores.

It needs a C compiler. To see the effect of a limit, run it as an ordinary user after `ulimit -u 1024`.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil

PRETENCE = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
static int first = 0, count = CORES;

/* A new program inherits its parent's cores through a file. */
static FILE *file_of(int pid, const char *mode) {
    char path[4096];
    snprintf(path, sizeof path, "%s.%d", getenv("LD_PRELOAD"), pid);
    return fopen(path, mode);
}
__attribute__((constructor)) static void inherit(void) {
    FILE *file = file_of(getppid(), "r");
    if (file) { fscanf(file, "%d %d", &first, &count); fclose(file); }
}
int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    if (8 * size < CORES) { errno = EINVAL; return -1; }
    CPU_ZERO_S(size, set);
    for (int core = first; core < first + count; core++) CPU_SET_S(core, size, set);
    return 0;
}
int sched_setaffinity(pid_t pid, size_t size, const cpu_set_t *set) {
    for (first = 0; !CPU_ISSET_S(first, size, set); first++);
    count = CPU_COUNT_S(size, set);
    FILE *file = file_of(getpid(), "w");
    fprintf(file, "%d %d", first, count);
    return fclose(file);
}
long sysconf(int name) {
    long (*real)(int) = dlsym(RTLD_NEXT, "sysconf");
    return name == _SC_NPROCESSORS_ONLN || name == _SC_NPROCESSORS_CONF ? CORES : real(name);
}
"""

SETTINGS = ("model={kind: cnn}", "batch_size=64", "max_steps=2", "seed=0", "execution=exact")
"""The last bits of this model depend on the size of XLA's thread pool."""


def most_threads(process):
    most = 0
    while process.poll() is None:
        with contextlib.suppress(psutil.Error):
            most = max(most, sum(each.num_threads() for each in [process, *process.children(recursive=True)]))
        time.sleep(0.1)
    return most


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cores", type=int, default=128, help="how many cores to pretend")
    parser.add_argument("--workers", type=int, default=4, help="the ranks of a run, and the runs of the sweep")
    options = parser.parse_args()
    commands = {"alone": ["run"], "sweep": ["sweep", f"--seeds={options.workers}"], "real": ["run", "--mode=real"]}
    with tempfile.TemporaryDirectory() as folder:
        library = f"{folder}/cores.so"
        compiler = ["cc", "-w", f"-DCORES={options.cores}", "-shared", "-fPIC", "-x", "c", "-", "-o", library, "-ldl"]
        subprocess.run(compiler, input=PRETENCE, text=True, check=True)
        variables = {"LD_PRELOAD": library, "PSGDSIM_CACHE_DIR": "", "OPENBLAS_THREAD_TIMEOUT": "4"}
        for name, words in commands.items():
            command = [sys.executable, "-m", "psgdsim", *words, "ring_8nodes", "--out", name]
            command += [f"--set={setting}" for setting in (*SETTINGS, f"world_size={options.workers}")]
            process = psutil.Popen(command, cwd=folder, env=os.environ | variables, stdout=subprocess.DEVNULL)
            threads = most_threads(process)
            first = min(Path(folder, name).rglob("summary.json"))
            digest = json.loads(first.read_bytes())["params_sha256"]
            print(f"{name:6} {threads:5} threads  exit code {process.returncode}  parameters {digest:.12}", flush=True)


if __name__ == "__main__":
    main()
