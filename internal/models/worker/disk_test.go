package worker

import (
	"cmp"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// diskMock is a vLLM 0.36 that sleeps to disk, and the file of its weights.
func diskMock(t *testing.T, name string, env ...string) (e protocol.Engine, file string) {
	e = mock("vllm", t.TempDir(), append([]string{"MOCK_VERSION=0.36.0"}, env...)...)
	file = e.ReplicaName + "/model.safetensors"
	unittest.Contains(t, "weights", os.WriteFile(file, []byte("old"), 0o600), "")
	e.ReplicaName, e.ToDisk = name, true
	return e, file
}

func TestReadAheadSkipsOnlyHoles(t *testing.T) {
	f, err := os.Create(t.TempDir() + "/model.safetensors")
	unittest.Contains(t, "create", err, "")
	t.Cleanup(func() { unittest.Contains(t, "close", f.Close(), "") })
	data := []byte(strings.Repeat("w", readAheadChunk+1))
	_, err = f.Write(data)
	if read := readIntoCache(t.Context(), f.Name()); err != nil || read != int64(len(data)) {
		t.Fatalf("read %d of %d bytes: %v", read, len(data), err)
	}

	const size = 16 * readAheadChunk
	_, err = f.WriteAt([]byte("w"), size/2)
	unittest.Contains(t, "holes", cmp.Or(err, f.Truncate(size)), "")
	if hole, err := f.Seek(0, unix.SEEK_HOLE); err != nil || hole == size {
		t.Skip("this file system does not report holes")
	}
	if read := readIntoCache(t.Context(), f.Name()); read != 3*readAheadChunk {
		t.Errorf("read %d bytes, want the three chunks that hold data", read)
	}
}

func TestWeightsRestOnDisk(t *testing.T) {
	gpu, devices := mockGPU(t, 0)
	h := newHarness(t, Options{Devices: devices})
	e, _ := diskMock(t, "a", gpu)
	want := h.complete(e, h.move(e, awake), nil, 1)
	for _, e.ToDisk = range []bool{true, false, true} {
		unittest.Equal(t, "on disk", h.move(e, asleep).OnDisk, e.ToDisk)
		h.want(as(e, asleep), as(e, cold)) // This only asks for a read-ahead.
		h.await("a", at(asleep))
		s := h.move(e, awake)
		unittest.Equal(t, "on disk while awake", s.OnDisk, false)
		unittest.Equal(t, "answer", h.complete(e, s, nil, 1), want)
	}
	h.awaitLog("/v1/completions", 8) // The start and each wake were probed too.
	unittest.Equal(t, "reloads", h.awaitLog("/wake_up?tags=weights \na: POST /collective_rpc \na: POST /wake_up \n", 2), 2)

	h.move(e, asleep)
	tuned, _ := diskMock(t, "b", gpu)
	tuned.ReloadFrom = "a"
	h.move(tuned, awake)
	h.move(tuned, asleep)
	unittest.Equal(t, "answer after a takeover", h.complete(tuned, h.move(tuned, awake), nil, 1), tuned.Command[2])
	unittest.Equal(t, "starts", h.awaitLog("started with", 1), 1)
}

func TestUnsafeEnginesKeepACopy(t *testing.T) {
	old, _ := diskMock(t, "m", "MOCK_VERSION=0.35.0")
	all := []protocol.Engine{old, mock("vllm", "unseen", "MOCK_VERSION=0.36.0"), mock("sglang", "m")}
	for _, option := range []string{"--speculative-config.model=x", "--spec-model=x", "--cpu_offload_gb=2", "--load-format=dummy"} {
		e, _ := diskMock(t, "m")
		e.Command = append(e.Command, option)
		all = append(all, e)
	}
	for _, e := range all {
		if s := newHarness(t, Options{}).move(e, awake); s.CanRestOnDisk || !s.CanSleep {
			t.Errorf("%q: got %+v", e.Command, s)
		}
	}
}

func TestChangedWeightsAreNeverReloaded(t *testing.T) {
	for name, change := range map[string]func(file string) error{
		"removed":     os.Remove,
		"overwritten": func(file string) error { return os.Chtimes(file, time.Time{}, time.Unix(1, 0)) },
		"added":       func(file string) error { return os.WriteFile(file+".safetensors", nil, 0o600) },
		"replaced with the same size and time": func(file string) error {
			old, err := os.Stat(file)
			return cmp.Or(err, os.WriteFile(file+"~", []byte("new"), 0o600), os.Chtimes(file+"~", time.Time{}, old.ModTime()), os.Rename(file+"~", file))
		},
	} {
		h := newHarness(t, Options{})
		e, file := diskMock(t, "m")
		h.move(e, awake)
		h.move(e, asleep)
		unittest.Contains(t, name, change(file), "")
		h.want(as(e, awake))
		unittest.Contains(t, name, h.await("m", failed).Failure, "changed or vanished")
		unittest.Equal(t, name+": reloaded", strings.Count(h.logged(), "/collective_rpc") > 1, false) // The start makes one call.
		unittest.Equal(t, name+": the next engine can rest on disk", h.move(e, awake).CanRestOnDisk, name != "removed")
	}
}

func TestWeightsThatVanishWhileAwakeKeepTheirCopy(t *testing.T) {
	h := newHarness(t, Options{HealthInterval: time.Second})
	e, file := diskMock(t, "m")
	unittest.Equal(t, "can rest on disk", h.move(e, awake).CanRestOnDisk, true)
	unittest.Contains(t, "remove", os.Remove(file), "")
	h.await("m", func(s protocol.Status) bool { return s.CanSleep && !s.CanRestOnDisk })
}

func TestFailedReloadLeavesOrdinarySleeps(t *testing.T) {
	for _, c := range []struct {
		fault, want string
		staysOnDisk []bool // after each failure
	}{
		{"reloads garbage", "answers differently", []bool{false}},
		{"cannot reload", "cannot reload", []bool{true, false}},
		{"files change", "changed or vanished", []bool{true}},
	} {
		h := newHarness(t, Options{})
		e, _ := diskMock(t, "m", "MOCK_FAULT="+c.fault)
		h.move(e, awake)
		for _, stays := range c.staysOnDisk {
			h.move(e, asleep)
			h.want(as(e, awake))
			unittest.Contains(t, c.fault, h.await("m", failed).Failure, c.want)
			if s := h.move(e, awake); !s.CanSleep || s.CanRestOnDisk != stays || strings.Contains(s.CannotRestOnDisk, c.want) == stays {
				t.Errorf("%s: got %+v", c.fault, s)
			}
		}
	}
}

// TestRealVLLMRestsOnDisk runs vLLM's own sleep, wake and reload calls. Its CPU build frees no memory, so an extension
// zeroes the parameters, as level 2 loses them on a GPU. That build is also older than 0.36, and must claim that version.
func TestRealVLLMRestsOnDisk(t *testing.T) {
	const extension = `
from starlette.responses import JSONResponse
async def version(request, call_next):
    return JSONResponse({"version": "0.36.0"}) if request.url.path == "/version" else await call_next(request)
class Worker:
    def zero_parameters(self):
        for parameter in self.model_runner.get_model().parameters():
            parameter.data.zero_()
`
	e, _ := vllm(t, "instruct")
	dir := t.TempDir()
	unittest.Contains(t, "extension", os.WriteFile(dir+"/level2.py", []byte(extension), 0o600), "")
	e.Command = append(e.Command, "--middleware", "level2.version", "--worker-extension-cls", "level2.Worker")
	e.Env, e.ToDisk = append(e.Env, "PYTHONPATH="+dir, "TORCHDYNAMO_DISABLE=1", "TORCH_COMPILE_DISABLE=1"), true
	h := newHarness(t, Options{HealthInterval: 5 * time.Minute})
	h.patience = 30 * time.Minute
	s := h.move(e, awake)
	want := h.complete(e, s, nil, 16)
	t.Logf("started in %s: %q", s.Took, want)
	for range 3 {
		h.poke(s, "/reset_prefix_cache")
		resp, err := request(t.Context(), s, e.APIKey, "/collective_rpc", map[string]string{"method": "zero_parameters"})
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		lost := h.complete(e, s, nil, 16)
		unittest.Equal(t, "the same answer without weights", lost == want, false)
		unittest.Equal(t, "on disk", h.move(e, asleep).OnDisk, true)
		s = h.move(e, awake)
		unittest.Equal(t, "answer after a reload", h.complete(e, s, nil, 16), want)
		t.Logf("without weights: %q; reloaded in %s", lost, s.Took)
	}
}
