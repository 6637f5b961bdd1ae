package models

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// The releases whose memory rules the vLLM stand-in keeps.
const (
	vllmFixedShare = "0.33.0"
	vllmTakesAll   = "0.35.0"
)

// modelTestTimeout ends a test that has made no progress for so long. A slow machine alone fails no test.
const modelTestTimeout = 4 * time.Minute

// gpuHost is a machine with H100s of the NVML mock and the vLLM stand-in (testdata/vllm).
type gpuHost struct {
	t   *testing.T
	ctx context.Context
	dir string // the mock's files, the models and the stand-in's events

	vllm, gpuProcess string   // programs
	env              []string // leads to the mock
	standInEnv       []string
	log              *eventLog
	watchdog         *time.Timer // cancels ctx
}

func newGPUHost(t *testing.T, gpus int, version string) *gpuHost {
	t.Helper()
	// GPUPOOL_TEST_NVML adds a line for the mock, such as "pids foreign" or "process-memory no".
	dir, env := harness.MockGPUs(t, fmt.Sprintf("gpu %d H100-80GB\n%s", gpus, os.Getenv("GPUPOOL_TEST_NVML")))
	lib := hosttest.BuildMock(t, "nvml")
	bin := filepath.Join(filepath.Dir(lib), "mock-vllm")
	if out, err := exec.CommandContext(t.Context(), "../../../testdata/vllm/build.sh", bin).CombinedOutput(); err != nil {
		t.Fatalf("building the vLLM stand-in: %v\n%s", err, out)
	}
	events, err := os.Create(filepath.Join(dir, "events"))
	harness.Must(t, err)
	t.Cleanup(func() { harness.Must(t, events.Close()) })
	ctx, cancel := context.WithCancel(t.Context())
	watchdog := time.AfterFunc(modelTestTimeout, cancel)
	t.Cleanup(func() { watchdog.Stop(); cancel() })
	return &gpuHost{
		t: t, ctx: ctx, dir: dir, vllm: filepath.Join(bin, "vllm"), gpuProcess: filepath.Join(lib, "gpu-process"),
		// Tasks inherit LD_LIBRARY_PATH and HOME. The mock finds its files by the one; the other has the Hugging Face cache.
		env:        append(env, "LD_LIBRARY_PATH="+lib+":"+dir, "HOME="+dir, "HF_HOME=", "HF_HUB_CACHE=", "XDG_CACHE_HOME="),
		standInEnv: []string{"STANDIN_VERSION=" + version, "STANDIN_EVENTS=" + events.Name()},
		log:        &eventLog{file: bufio.NewReader(events)}, watchdog: watchdog,
	}
}

// writeModel creates sparse model files. The stand-in's answers name their directory.
func (h *gpuHost) writeModel(name string, spec modelfiletest.Spec) string {
	h.t.Helper()
	return modelfiletest.Write(h.t, filepath.Join(h.dir, "models", name), spec)
}

// unrelatedModel is the i-th of a series of 7-14B models, of which no two can share an engine.
func unrelatedModel(i int) modelfiletest.Spec {
	spec := []modelfiletest.Spec{modelfiletest.Qwen7B(), modelfiletest.Qwen14B(), modelfiletest.Yi9B(), modelfiletest.Llama13B()}[i%4]
	spec.ChatTemplate += fmt.Sprintf("{# %d #}", i)
	return spec
}

// gate creates a file for STANDIN_STALL or STANDIN_THROTTLE. Calling open removes it.
func (h *gpuHost) gate(name string) (path string, open func()) {
	h.t.Helper()
	path = filepath.Join(h.dir, name)
	harness.Must(h.t, os.WriteFile(path, nil, 0o600))
	return path, func() { harness.Must(h.t, os.Remove(path)) }
}

// engineEvent is something that a stand-in did. Model names the weights that it had then.
type engineEvent struct {
	PID                 int
	Kind, Model, Detail string
}

// eventLog follows the file to which the stand-ins append.
type eventLog struct {
	mu     sync.Mutex
	file   *bufio.Reader
	part   []byte // of a line that is still being written
	events []engineEvent
}

func (l *eventLog) all() ([]engineEvent, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		more, err := l.file.ReadBytes('\n')
		l.part = append(l.part, more...)
		if errors.Is(err, io.EOF) {
			return l.events, nil
		}
		var e engineEvent
		if err := errors.Join(err, json.Unmarshal(l.part, &e)); err != nil {
			return l.events, err
		}
		l.events = append(l.events, e)
		l.part = nil
	}
}

// events lists the events of one kind and model. An empty string matches all.
func (h *gpuHost) events(kind, model string) []engineEvent {
	all, err := h.log.all()
	if err != nil {
		h.t.Error(err)
	}
	return slices.DeleteFunc(slices.Clone(all), func(e engineEvent) bool {
		return e.Kind != cmp.Or(kind, e.Kind) || e.Model != cmp.Or(model, e.Model)
	})
}

// wantNoEngineFailures fails the test if an engine ran out of memory, refused to start or crashed.
func (h *gpuHost) wantNoEngineFailures() {
	h.t.Helper()
	for _, e := range slices.Concat(h.events("oom", ""), h.events("failed", "")) {
		h.t.Errorf("the engine of %s failed: %s", e.Model, e.Detail)
	}
}

// wantStarts checks how many processes were started for a model.
func (h *gpuHost) wantStarts(model string, want int) {
	h.t.Helper()
	if got := len(h.events("start", model)); got != want {
		h.t.Errorf("%d engines were started for %q, want %d", got, model, want)
	}
}

// allocation is the GPU memory of one process in the mock. If two listings have equal values, the
// process held that memory all the time between them.
type allocation struct {
	pid, gpu     int
	uuid         string
	mib, changes int64
}

func (h *gpuHost) allocations() (all []allocation) {
	cmd := exec.Command(h.gpuProcess, "--list")
	cmd.Env = h.env
	out, err := cmd.Output()
	if err != nil {
		h.t.Errorf("listing the mock's memory: %v", err)
	}
	for line := range strings.Lines(string(out)) {
		var a allocation
		if _, err := fmt.Sscan(line, &a.pid, &a.gpu, &a.uuid, &a.mib, &a.changes); err != nil {
			h.t.Errorf("the mock lists %q: %v", line, err)
		}
		all = append(all, a)
	}
	return all
}

func (h *gpuHost) heldMiB() (sum int64) {
	for _, a := range h.allocations() {
		sum += a.mib
	}
	return sum
}

// waitFor polls until done returns true.
func (h *gpuHost) waitFor(what string, done func() bool) {
	h.t.Helper()
	harness.Until(h.ctx, h.t, what, done)
	h.progressed()
}

func (h *gpuHost) progressed() { h.watchdog.Reset(modelTestTimeout) }

// throttledTokens is the length of an answer that cannot end within modelTestTimeout while
// STANDIN_THROTTLE exists, and ends at once when it is removed.
const throttledTokens = 1300
