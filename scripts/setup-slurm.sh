#!/usr/bin/env bash
# Fetches what the tests of gpupool slurm need. Quiet when it is already there.
#
#   bin/slurm        Debian's Slurm, munge and MariaDB, unpacked and not installed: no service starts,
#                    and no real sbatch is on anybody's PATH
#   bin/slurm-tools  submitit, Hydra's submitit launcher and Snakemake's Slurm executor, from PyPI
#   bin/slurm-gpustat  slurm_gpustat, which reads the GPU types that sinfo and squeue print
set -euo pipefail
cd "$(dirname "$0")/.."
mkdir -p bin

PACKAGES='slurmctld slurmd slurmdbd slurm-client munge mariadb-server-core'
# Hydra 1.3 does not start on Python 3.14.
TOOLS='submitit==1.5.4 hydra-core==1.4.0rc3 hydra-submitit-launcher==1.4.0rc3 snakemake==9.27.2 snakemake-executor-plugin-slurm==2.8.0 snakemake-executor-plugin-slurm-jobstep==0.6.1'
# The first is installed without its requirements, of which the plotting libraries are large and unused.
GPUSTAT='slurm_gpustat==0.0.15 numpy pandas beartype humanize tabulate humanfriendly termcolor'

# download fetches the packages, and those that they need and this machine lacks, into a directory.
download() {
  local needed
  needed=$(apt-get install --simulate --no-install-recommends $PACKAGES | awk '$1 == "Inst" {print $2}')
  (cd "$1" && apt-get download -qq -o APT::Sandbox::User="$(id -un)" $(printf '%s\n' $PACKAGES $needed | sort -u))
}

need_slurm() {
  local out=bin/slurm deb
  [[ $(cat $out/version 2>/dev/null) != "$PACKAGES" ]] || return 0
  command -v apt-get >/dev/null || return 0 # the tests say that it is not there
  echo "unpacking Debian's Slurm into $out: once, 20 MB"
  rm -rf $out && mkdir -p $out/debs
  if ! download $out/debs 2>/dev/null && ! { apt-get update -qq && download $out/debs; }; then
    echo "gpupool: Slurm could not be fetched, so the tests beside it are skipped." >&2
    return 0
  fi
  for deb in "$out"/debs/*.deb; do dpkg-deb -x "$deb" $out; done
  rm -r $out/debs
  # Installing the packages would make these links through update-alternatives.
  for daemon in slurmctld slurmd slurmstepd; do
    [[ -e $out/usr/sbin/$daemon ]] || ln -s $daemon-wlm $out/usr/sbin/$daemon
  done
  echo "$PACKAGES" >$out/version
}

need_tools() {
  local out=bin/slurm-tools
  [[ $(cat $out/version 2>/dev/null) != "$TOOLS" ]] || return 0
  command -v python3 >/dev/null || return 0
  echo "fetching submitit, Hydra and Snakemake into $out: once, 60 MB"
  rm -rf $out
  if python3 -m venv $out && $out/bin/pip install -q --disable-pip-version-check --no-compile $TOOLS; then
    echo "$TOOLS" >$out/version
  else
    echo "gpupool: they could not be installed, so their tests are skipped." >&2
  fi
}

need_gpustat() {
  local out=bin/slurm-gpustat
  local install="$out/bin/pip install -q --disable-pip-version-check --no-compile --no-warn-conflicts"
  [[ $(cat $out/version 2>/dev/null) != "$GPUSTAT" ]] || return 0
  command -v python3 >/dev/null || return 0
  echo "fetching slurm_gpustat into $out: once, 30 MB"
  rm -rf $out
  if python3 -m venv $out && $install ${GPUSTAT#* } && $install --no-deps ${GPUSTAT%% *}; then
    echo "$GPUSTAT" >$out/version
  else
    echo "gpupool: it could not be installed, so its test is skipped." >&2
  fi
}

need_slurm
need_tools
need_gpustat
