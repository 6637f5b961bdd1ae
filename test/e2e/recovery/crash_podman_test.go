package recovery

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/runner/podman/podmantest"
	"github.com/gpupool/gpupool/internal/site/runner/process"
)

// TestCrashPodman is TestCrash with every task in a container. It runs fewer tasks, since each costs a CPU second.
func TestCrashPodman(t *testing.T) {
	hosttest.Long(t)
	crashes(t, inContainers(t, crashWay{flags: []string{"--fake", "2x8xH100-80GB"}}))
}

// TestCrashPodmanOverMock is the same with the NVIDIA driver on the NVML mock.
func TestCrashPodmanOverMock(t *testing.T) {
	hosttest.Long(t)
	w := inContainers(t, overMock(t))
	data := crashes(t, w)
	nothingCarved(t, w, data)
}

// inContainers makes the tasks of a crash test run in containers, whatever its driver.
func inContainers(t *testing.T, w crashWay) crashWay {
	t.Helper()
	w.kills, w.tasks = 15, 60
	pod := podmantest.New(t)
	file := filepath.Join(t.TempDir(), "gpupool.yaml")
	text := fmt.Sprintf("server: {runner: podman}\npodman: {command: [%s], pull: never, volumes: [%q]}\n", strings.Join(pod.Command, ", "), os.TempDir())
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	w.image, w.pause = podmantest.Image, 2*time.Second
	w.flags = append([]string{"--config", file}, w.flags...)
	w.left = func(data string) []string {
		left := strings.Fields(pod.Run(t, "ps", "--all", "--quiet"))
		specs, _ := filepath.Glob("/var/run/cdi/gpupool-*-" + process.Instance(filepath.Join(data, "run")) + ".json")
		return append(left, specs...)
	}
	return w
}
