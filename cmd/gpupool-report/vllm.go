package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/cli/doctor"
)

// testedVLLM is the release that make test-cuda runs. It needs Python 3.11 to 3.14, and glibc 2.28.
const testedVLLM = "0.36.0"

const oldestPython, newestPython, oldestGlibc = 11, 14, 28 // minor versions

// readyFile marks a virtualenv whose install has ended.
const readyFile = "ready"

func (r *run) venv() string { return filepath.Join(r.dir, "vllm-"+testedVLLM) }

// installation is a vLLM of the tested release. The zero value means that there is none.
type installation struct {
	program     string
	isForCUDA12 bool
}

// findVLLM looks in PATH, in the virtualenv that the README creates, and in that of an earlier run.
func findVLLM(ctx context.Context, ownVenv string) installation {
	inPath, _ := exec.LookPath("vllm")
	programs := []string{inPath, filepath.Join(os.Getenv("HOME"), "vllm", "bin", "vllm")}
	if _, err := os.Stat(filepath.Join(ownVenv, readyFile)); err == nil {
		programs = append(programs, filepath.Join(ownVenv, "bin", "vllm"))
	}
	for _, program := range programs {
		target, err := filepath.EvalSymlinks(program)
		if program == "" || err != nil {
			continue
		}
		prefix := filepath.Dir(filepath.Dir(target))
		version := packageVersion(prefix, "vllm")
		if version == "" { // A wrapper must be asked, which takes seconds.
			out, _ := exec.CommandContext(ctx, program, "--version").Output() //nolint:gosec // It is the caller's own. A broken one counts as absent.
			lines := strings.Split(strings.TrimSpace(string(out)), "\n")
			version = lines[len(lines)-1]
		}
		if release, build, _ := strings.Cut(version, "+"); release == testedVLLM && (build == "" || strings.HasPrefix(build, "cu")) {
			return installation{program, strings.HasPrefix(build, "cu12") || packageVersion(prefix, "nvidia_cuda_runtime_cu12") != ""}
		}
	}
	return installation{}
}

// packageVersion reads a version from the name of a package's metadata, or returns "".
func packageVersion(prefix, name string) string {
	found, _ := filepath.Glob(filepath.Join(prefix, "lib*", "python3.*", "*-packages", name+"-*.dist-info")) // A malformed pattern finds nothing.
	if len(found) == 0 {
		return ""
	}
	return strings.TrimSuffix(strings.TrimPrefix(filepath.Base(found[0]), name+"-"), ".dist-info")
}

// pythonFacts is what describePython prints.
type pythonFacts struct {
	Minor, Glibc                     int
	HasHeaders, HasEnsurepip, HasPip bool
}

const describePython = `import importlib.util as u, json, os, sys, sysconfig
print(json.dumps(dict(Minor=sys.version_info[1], Glibc=int(os.confstr("CS_GNU_LIBC_VERSION").split(".")[1]),
  HasHeaders=os.path.exists(sysconfig.get_path("include") + "/Python.h"),
  HasEnsurepip=bool(u.find_spec("ensurepip")), HasPip=bool(u.find_spec("pip")))))`

// findPython returns an interpreter with which vLLM can be installed and started, or else why there is none.
func findPython(ctx context.Context) (program string, problem doctor.Result) {
	names := []string{"python3"}
	for minor := oldestPython; minor <= newestPython; minor++ {
		names = append(names, fmt.Sprintf("python3.%d", minor))
	}
	found := "none"
	for _, name := range names {
		var facts pythonFacts
		if out, err := exec.CommandContext(ctx, name, "-c", describePython).Output(); err != nil || json.Unmarshal(out, &facts) != nil {
			continue
		}
		switch version := fmt.Sprintf("3.%d", facts.Minor); {
		case facts.Glibc < oldestGlibc:
			return "", refusal(fmt.Sprintf("vLLM needs glibc 2.%d or later, and this is 2.%d", oldestGlibc, facts.Glibc),
				"# run make report in a container of Debian 12 or Ubuntu 24.04")
		case facts.Minor < oldestPython || facts.Minor > newestPython:
			found = version
		case !facts.HasHeaders || !facts.HasEnsurepip && !facts.HasPip:
			problem = refusal(fmt.Sprintf("Python %s lacks its headers or pip, and vLLM needs both", version),
				fmt.Sprintf("apt-get install -y python%[1]s-dev python%[1]s-venv    # as root; on RHEL: dnf install -y python%[1]s-devel", version))
		default:
			return name, doctor.Result{}
		}
	}
	if problem.Level == "" {
		problem = refusal(fmt.Sprintf("vLLM needs Python 3.%d to 3.%d, and this machine has %s", oldestPython, newestPython, found),
			"pip install uv && uv venv --python 3.12 --seed bin/python && PATH=$PWD/bin/python/bin:$PATH make report")
	}
	return "", problem
}

func (r *run) install(ctx context.Context) doctor.Result {
	if r.vllm != "" {
		return said(doctor.OK, "vLLM %s is installed already", testedVLLM)
	}
	began, python := time.Now(), filepath.Join(r.venv(), "bin", "python")
	r.say("  pip's output is in %s", r.logFile("install"))
	pip := []string{python, "-m", "pip"}
	if r.runInstaller(ctx, r.python, "-m", "venv", "--clear", r.venv()) != nil { // Debian's Python may lack ensurepip, as in notebooks.
		if err := r.runInstaller(ctx, r.python, "-m", "venv", "--clear", "--without-pip", r.venv()); err != nil {
			return failure("creating a virtualenv for vLLM", err)
		}
		pip = []string{r.python, "-m", "pip", "--python", python}
	}
	err := r.runInstaller(ctx, slices.Concat(pip, []string{"install", "--no-input", "--no-cache-dir", "--no-compile", "vllm==" + testedVLLM})...)
	if err == nil {
		err = os.WriteFile(filepath.Join(r.venv(), readyFile), nil, 0o600)
	}
	if err != nil {
		result := failure("installing vLLM "+testedVLLM+" with pip", err)
		result.Fix = []string{"less " + r.logFile("install")}
		return result
	}
	r.vllm = filepath.Join(r.venv(), "bin", "vllm")
	return said(doctor.OK, "vLLM %s was installed in %.0f s", testedVLLM, time.Since(began).Seconds())
}

// runInstaller logs a command's output. Its error has the end of that.
func (r *run) runInstaller(ctx context.Context, command ...string) error {
	temp, err := os.MkdirTemp(r.dir, "wheels") // /tmp may be too small, or in RAM.
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp) //nolint:errcheck // It lies among the downloads.
	log, err := os.Create(r.logFile("install"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	// NVIDIA's images pin their own PyTorch in this way, which does not concern a new virtualenv.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "PIP_CONSTRAINT=") })
	cmd.Env = append(cmd.Env, "TMPDIR="+temp)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Run(); err != nil {
		output, _ := os.ReadFile(log.Name()) // It was just written.
		return fmt.Errorf("%w: %s", err, lastLines(string(output), 3))
	}
	return nil
}

func (r *run) logFile(name string) string { return filepath.Join(r.dir, name+".log") }

// lastLines returns the end of a program's output, with long lines cut.
func lastLines(output string, n int) string {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	lines = lines[max(len(lines)-n, 0):]
	for i, line := range lines {
		lines[i] = fmt.Sprintf("%.300s", line)
	}
	return strings.Join(lines, "\n")
}
