package engine

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/program"
)

var (
	driverRelease = lazyregexp.New(`\b\d{3}\.\d+`)

	// forwardCompatible matches the variables with which CUDA's compatibility libraries stand in for a newer driver.
	forwardCompatible = lazyregexp.New(`COMPAT_PATH=|COMPATIBILITY=[1tT]|/compat`)
)

// Preflight names what this machine lacks to start a command, and the fix. Call it as the engine's user. driver is the
// text of /proc/driver/nvidia/version, or "" without NVIDIA's driver. What it cannot tell is left to the first start.
func (k Kind) Preflight(ctx context.Context, command, env []string, driver string) error {
	_, command = ScriptCall(command)
	if k.Name == "vllm" && !slices.Contains([]string{"", "0"}, program.Getenv(env, "VLLM_USE_RUST_FRONTEND")) {
		return errors.New("vLLM's Rust frontend refuses the --middleware that protects the engine from other users: " +
			"unset VLLM_USE_RUST_FRONTEND, or give -e VLLM_USE_RUST_FRONTEND=0")
	}
	var cuda13 bool
	if c := FindContainer(command); c != nil && c.Image != "" && filepath.Base(c.CLI[c.clientAt]) == "docker" {
		imageEnv, err := c.preflight(ctx, k, env, driver != "")
		if err != nil {
			return err
		}
		cuda13, env = strings.Contains(imageEnv, "CUDA_VERSION=13"), append(c.env(env), imageEnv)
	} else if k.MustFitGPU {
		in := findInstallation(command, env)
		if err := k.checkToolchain(in, env, driver != ""); err != nil {
			return err
		}
		cuda13 = strings.HasPrefix(in.version("nvidia_cuda_runtime*"), "13.")
	}
	release := driverRelease().FindString(driver)
	if cuda13 && release != "" && !versionAtLeast(release, 580, 0) && !slices.ContainsFunc(env, forwardCompatible().MatchString) {
		return fmt.Errorf("its engine is built for CUDA 13, which needs driver 580 or later, and this machine has %s: "+
			"upgrade the driver, or use a build or an image for CUDA 12", release)
	}
	return nil
}

// preflight asks the daemon about the image, and returns the image's variables as text.
func (c *Container) preflight(ctx context.Context, k Kind, env []string, hasDriver bool) (string, error) {
	ask := func(args ...string) string {
		cmd := exec.CommandContext(ctx, "env", slices.Concat(c.Client(k), args)...)
		cmd.Env = append(os.Environ(), env...)
		out, _ := cmd.CombinedOutput() // The client's exit code is 1 for every failure.
		return string(out)
	}
	imageEnv := ask("image", "inspect", "--format", "{{.Config.Env}}", c.Image)
	_, noHook := LookPath("nvidia-container-runtime-hook", "", env)
	switch {
	case strings.Contains(imageEnv, "permission denied"):
		return "", errors.New("its Unix user may not use Docker: add the model as a member of the group docker, or as root with --user root. " +
			"Do not add a user of tasks to that group, which is as powerful as root")
	case strings.Contains(imageEnv, "daemon") && strings.Contains(imageEnv, "running"):
		return "", errors.New("the Docker daemon does not answer: sudo systemctl enable --now docker")
	case hasDriver && noHook != nil && c.run.has("--gpus") || c.run.value("--runtime") == "nvidia":
		// The daemon may have the toolkit elsewhere, as in a snap, and then lists its runtime or its devices.
		if info := ask("info"); strings.Contains(info, "Runtimes:") && !strings.Contains(info, " nvidia") {
			return "", errors.New("the Docker daemon has no NVIDIA runtime: install nvidia-container-toolkit, " +
				"then sudo nvidia-ctk runtime configure --runtime=docker && sudo systemctl restart docker")
		}
	}
	if strings.Contains(imageEnv, "No such image") && !c.run.has("--pull") {
		return "", fmt.Errorf("its image is not on this machine: docker pull %s", c.Image)
	}
	return imageEnv, nil
}
