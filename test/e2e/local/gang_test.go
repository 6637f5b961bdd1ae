package local

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/runner/podman/podmantest"
	"github.com/gpupool/gpupool/test/harness"
)

func TestGang(t *testing.T) {
	t.Parallel()
	gpupool := harness.Serve(t, "2x2xH100-80GB").Run
	const show = `echo "$MASTER_ADDR:$MASTER_PORT $GPUPOOL_PEERS rank $RANK of $WORLD_SIZE"`

	first := gpupool("run", "--members", "2", "sh", "-c", show)
	if !regexp.MustCompile(`^127.0.0.1:2\d{4} 127.0.0.1,127.0.0.1 rank 0 of 2\n$`).MatchString(first.Stdout) {
		t.Fatalf("member 0: %s", first)
	}
	if got := gpupool("logs", "1", "--member", "1"); got.Stdout != strings.Replace(first.Stdout, "rank 0", "rank 1", 1) {
		t.Errorf("member 0 printed %q; member 1: %s", first.Stdout, got)
	}
	if got := gpupool("run", "--members", "2", "-e", "MASTER_PORT=1234", "sh", "-c", "echo $MASTER_PORT $PET_MASTER_PORT"); got.Stdout != "1234 1234\n" {
		t.Errorf("with the user's own port: %s", got)
	}
	if got := gpupool("run", "sh", "-c", show); got.Stdout != ":  rank  of \n" {
		t.Errorf("a single member looks distributed: %s", got)
	}
	if got := gpupool("run", "--members", "2", harness.Binary(t), "run", "sh", "-c", show); got.Stdout != ":  rank  of \n" {
		t.Errorf("a task submitted by a member looks distributed: %s", got)
	}

	got := gpupool("run", "--members", "3", "sh", "-c", `[ $RANK = 2 ] || exec sleep 1000; echo warm-up; seq 30; echo out of memory; exit 7`)
	for _, want := range []string{"member 2 exited with code 7", "\n30\n", "\nout of memory\n", "--member 2"} {
		if got.Code != 7 || !strings.Contains(got.Stderr, want) || strings.Contains(got.Stderr, "warm-up") {
			t.Errorf("a failed member: %s; want code 7, %q and only its last lines", got, want)
		}
	}
}

// TestGangInContainers: members reach each other although containers have no network by default.
func TestGangInContainers(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	box := podmantest.New(t)
	file := filepath.Join(t.TempDir(), "gpupool.yaml")
	harness.Must(t, os.WriteFile(file, fmt.Appendf(nil, "server: {runner: podman}\npodman: {command: [%s], pull: never}\n", strings.Join(box.Command, ", ")), 0o600))
	gpupool := harness.Serve(t, "2x2xH100-80GB", "--config", file).Run
	got := gpupool("run", "--members", "2", "--image", podmantest.Image, "sh", "-c", `
		if [ $RANK = 1 ]; then until busybox nc $MASTER_ADDR $MASTER_PORT -e echo hello from $RANK; do sleep 0.1; done; exit; fi
		busybox nc -l -p $MASTER_PORT -e sh -c 'cat >/tmp/heard'; cat /tmp/heard; grep -o 'shm.*size=[0-9]*k' /proc/mounts`)
	if got.Code != 0 || !strings.HasPrefix(got.Stdout, "hello from 1\n") || !strings.Contains(got.Stdout, "size=1048576k") {
		t.Errorf("want member 1's greeting and 1 GiB of shared memory: %s", got)
	}
	harness.Until(t.Context(), t, "the pod of the gang is removed", func() bool { return box.Run(t, "pod", "ps", "--quiet") == "" })
}

// TestLightningGang: the real Lightning and torchrun find their peers without any flag.
func TestLightningGang(t *testing.T) {
	command := hosttest.Lightning(t)
	python, testdata := command[0], filepath.Dir(command[1])
	gpupool := harness.Serve(t, "2x2xH100-80GB").Run
	script := filepath.Join(t.TempDir(), "train.py")
	harness.Must(t, os.WriteFile(script, []byte(allReduce), 0o600))
	torchrun := strings.Fields(strings.TrimPrefix(harness.Recipe(t, "Multi-node torchrun")[0], "gpupool run --members 2 "))
	torchrun[slices.Index(torchrun, "torchrun")], torchrun[slices.Index(torchrun, "train.py")] = filepath.Join(filepath.Dir(python), "torchrun"), script
	for i, c := range []struct {
		args []string
		want []string
	}{
		{[]string{python, filepath.Join(testdata, "distributed.py")}, []string{"rank 0 of 2 learned w = 3.000", "rank 1 of 2 learned w = 3.000"}},
		{torchrun, []string{"rank 0 of 4", "rank 1 of 4", "rank 2 of 4", "rank 3 of 4"}},
	} {
		got := gpupool(slices.Concat([]string{"run", "--members", "2", "-e", "GLOO_SOCKET_IFNAME=lo"}, c.args)...)
		both := got.Stdout + gpupool("logs", fmt.Sprint(i+1), "--member", "1").Stdout
		t.Logf("gpupool run --members 2 %s:\n%s", strings.Join(c.args, " "), both)
		if got.Code != 0 || slices.ContainsFunc(c.want, func(line string) bool { return !strings.Contains(both, line) }) {
			t.Errorf("want %q: %s", c.want, got)
		}
	}
}
