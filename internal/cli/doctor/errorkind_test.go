package doctor

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestErrorKindQuotesNothingPrivate(t *testing.T) {
	for text, want := range map[string]string{
		"the engine exited (exit status 1); RuntimeError: CUDA error: no kernel image is available for /home/ann/acme": "the process exited, exit status 1, RuntimeError, CUDA error, no kernel image is available",
		`the engine did not wake: POST /wake_up returned status 500: {"model": "acme", "error": "invalid argument"}`:   "the engine did not wake, returned status 500, invalid argument",
		"acme on node7: it answers differently after the wake or reload":                                               "a wrong answer after the wake",
		"triton.runtime.errors.OutOfResources: out of resource: shared memory":                                         "OutOfResources",
		"AcmeError: ann's GPU-5a3c1f2e is sad":                                                                         "an error of an unknown kind",
	} {
		unittest.Equal(t, text, ErrorKind(text), want)
	}
}

func TestFileHasTheStageAndTheFiguresButNotTheError(t *testing.T) {
	var r Report
	r.AddStep("run-park", failed("parking", errors.New("ann's task: CUDA error 801")))
	r.AddFigure("wake", "9 s", "1 s")
	r.AddFigure("wake", "2 s", "1 s")
	file := strings.Join(strings.Fields(r.Export("1")), " ")
	unittest.Contains(t, "file", file, "fail run-park # parking failed: CUDA error 801 # figures measured assumed # wake 2 s 1 s")
	unittest.Equal(t, "it names the user", strings.Contains(file, "ann"), false)
}

func TestFarSlowerSwapsAreAFinding(t *testing.T) {
	for times, want := range map[[2]float64]Level{{24.1, 0.27}: Warn, {1.5, 0.27}: OK, {12, 6}: OK, {9, 0}: OK} {
		unittest.Equal(t, "level", withSwitchFinding(ok("it answers"), times[0], times[1]).Level, want)
	}
}

func TestParkingOnArm(t *testing.T) {
	unittest.Contains(t, "580 on Arm", whyParkingMayFail("arm64", "580.105.08"), "needs driver 595")
	unittest.Equal(t, "the others", whyParkingMayFail("arm64", "595.45")+whyParkingMayFail("amd64", "580.105.08"), "")
}

func TestParkingHeedsTheLimitOfAContainer(t *testing.T) {
	file := func(text string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(text)} }
	hc := hostChecker{opts: Options{System: System{FS: fstest.MapFS{
		"proc/meminfo": file("MemTotal: 524288000 kB\nMemAvailable: 500000000 kB\n"),
		fmt.Sprintf("proc/%d/cgroup", os.Getpid()): file("0::/\n"),
		"sys/fs/cgroup/memory.max":                 file(fmt.Sprintln(46 << 30)),
		"sys/fs/cgroup/memory.current":             file("0\n"),
		"sys/fs/cgroup/memory.stat":                file("inactive_file 0\n"),
	}}}}
	if _, free := hc.hostMemoryMiB(); free > 46<<10 || free < 40<<10 {
		t.Errorf("%d MiB are free in a container of 46 GiB", free)
	}
}

func TestModelStartsOnlyBesideQuietPrograms(t *testing.T) {
	s := SmokeTest{report: &Report{GPUs: []GPU{{UUID: "desktop"}, {UUID: "training", HeavilyUsed: true}}}}
	const remedy = "stop that program, or list its name under nvidia.ignore_processes"
	for name, c := range map[string]struct {
		gpu  apitype.GPU
		want bool
	}{
		"a desktop":            {apitype.GPU{ID: "desktop", Health: "cordoned", Mend: remedy}, true},
		"a training run":       {apitype.GPU{ID: "training", Health: "cordoned", Mend: remedy}, false},
		"a job beside it":      {apitype.GPU{ID: "desktop", Health: "cordoned", Mend: remedy, Milli: 250}, false},
		"an operator's cordon": {apitype.GPU{ID: "desktop", Health: "cordoned", Mend: remedy, Operator: &apitype.Verdict{}}, false},
		"an excluded GPU":      {apitype.GPU{ID: "desktop", Health: "cordoned", Mend: "remove it from nvidia.exclude"}, false},
	} {
		unittest.Equal(t, name, s.hasOnlyQuietPrograms(c.gpu), c.want)
	}
}
