#!/bin/sh
#SBATCH --job-name=from-script --time=5
true
#SBATCH --hold
