package models

import (
	"bytes"
	"debug/elf"
	"debug/gosym"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/test/harness"
)

// duel is one run of TestSameAsNginx. It holds the server's socket, as systemd does.
type duel struct {
	*modelServer
	rand             *rand.Rand
	opponent, binary string
	socket           *os.File
	models           []string
	ownDisk          bool
	spareGPU         int // cordoned until a drain

	counts      map[string]int
	killedAt    map[string][2]time.Time // by model: the times before and after its engines were killed
	reportError float64                 // in points
	addedWait   time.Duration           // the longest, of the requests outside batches

	uncheckedUntil time.Time // the end of a long answer whose model's pause had not been checked

	mu       sync.Mutex
	outcomes []outcome
}

var duelEvents = map[string]func(*duel){
	"restart": (*duel).restart,
	"upgrade": func(d *duel) { d.install(); d.restart() },
	"reload": func(d *duel) {
		d.configure("tenants: [{name: newcomer}]")
		d.server.Signal(syscall.SIGHUP)
	},
	"good change": func(d *duel) { d.mustRun(d.definition(d.rand.IntN(len(d.models)), "--max-num-seqs", "64")...) },
	"bad change":  func(d *duel) { d.run(d.definition(d.rand.IntN(len(d.models)), "--typo")...) },
	"job":         func(d *duel) { d.mustRun("run", "-d", "--gpus", "1", "sleep", "600") },
	"drain":       (*duel).drain,
	"change that answers 500": func(d *duel) {
		if r := d.run("models", "set", d.models[d.rand.IntN(len(d.models))], "--wait", "-e", "STANDIN_ERRORS=/"); r.Code == 0 {
			d.t.Error("a revision that cannot answer took over")
		}
	},
	"full disk":     (*duel).fillDisk,
	"killed engine": (*duel).killEngine,
	"clock step":    (*duel).stepClock,
}

// newDuel serves more models than GPUs, of which no two can be awake on one.
func newDuel(t *testing.T, opponent string, seed int) *duel {
	d := &duel{rand: rand.New(rand.NewPCG(uint64(seed), 1)), opponent: opponent, counts: map[string]int{}, killedAt: map[string][2]time.Time{}}
	models := 2 + d.rand.IntN(duelModels-1)
	d.spareGPU = 1 + d.rand.IntN(models-1)
	h, data := newGPUHost(t, d.spareGPU+1, vllmTakesAll), t.TempDir()
	h.standInEnv = append(h.standInEnv, duelTokenTime)
	d.ownDisk = atFullSize() && syscall.Mount("none", data, "tmpfs", 0, "size=1g,mode=700") == nil
	if d.ownDisk {
		t.Cleanup(func() { harness.Must(t, syscall.Unmount(data, syscall.MNT_DETACH)) })
	}
	d.modelServer = &modelServer{gpuHost: h, server: &harness.Server{T: t, Data: data}}
	d.socket, d.server.Addr = heldSocket(t)
	d.binary = filepath.Join(h.dir, "gpupool")
	t.Cleanup(d.server.Close)
	t.Cleanup(func() { _ = d.socket.Close(); d.logFailure() })
	d.configure("{}")
	if os.Link(harness.Binary(t), d.binary) != nil {
		d.install()
	}
	d.start()
	d.api = openAIClient{"http://" + d.server.Addr, d.server.Token()}
	d.mustRun("gpus", "cordon", fmt.Sprint(d.spareGPU))
	for i := range models {
		d.models = append(d.models, fmt.Sprint("model-", i))
		h.writeModel(d.models[i], unrelatedModel(i))
		d.mustRun(d.definition(i)...)
	}
	d.ask(d.models...)
	return d
}

func (d *duel) definition(i int, options ...string) []string {
	options = append([]string{"--", "--kv-cache-memory-bytes", fmt.Sprint(30 << 30)}, options...)
	return d.addCommand(d.models[i], filepath.Join(d.dir, "models", d.models[i]), options...)
}

func (d *duel) configure(text string) {
	harness.Must(d.t, os.WriteFile(filepath.Join(d.dir, "config.yaml"), []byte(text), 0o600))
}

// install replaces the binary under the running processes, as a package manager does.
func (d *duel) install() {
	harness.Run(exec.Command("cp", "--remove-destination", harness.Binary(d.t), d.binary)).OK(d.t)
}

// start passes the socket as sd_listen_fds(3) describes.
func (d *duel) start() {
	s := d.server
	cmd := exec.Command("sh", "-c", `LISTEN_FDS=1 LISTEN_PID=$$ exec "$@"`, "sh", d.binary, "serve", "--data", s.Data, "--listen", s.Addr,
		"--config", filepath.Join(d.dir, "config.yaml"))
	cmd.Env = slices.Concat(os.Environ(), d.env, []string{"GPUPOOL_MODELS_HOST_MEMORY=950GiB"})
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = &s.Log, &s.Log, []*os.File{d.socket}
	harness.Must(d.t, cmd.Start())
	s.Cmd = cmd
	s.WaitURL(d.ctx)
}

func (d *duel) restart() {
	d.server.StopWith(syscall.SIGTERM)
	d.start()
}

// fillDisk shrinks the data directory's file system to what it holds, until every model has answered twice.
func (d *duel) fillDisk() {
	if !d.ownDisk {
		d.counts["not possible here: full disk"]++
		return
	}
	resize := func(size uint64) error {
		return syscall.Mount("none", d.server.Data, "tmpfs", syscall.MS_REMOUNT, fmt.Sprint("size=", size))
	}
	d.waitFor("the disk is full", func() bool {
		var disk syscall.Statfs_t
		return syscall.Statfs(d.server.Data, &disk) == nil && resize((disk.Blocks-disk.Bfree)*uint64(disk.Bsize)) == nil
	})
	for _, model := range slices.Concat(d.models, d.models) {
		d.send(d.api, model, 5)
	}
	harness.Must(d.t, resize(1<<30))
}

// drain exchanges the first GPU for the spare one.
func (d *duel) drain() {
	d.mustRun("gpus", "drain", "0")
	d.mustRun("gpus", "uncordon", fmt.Sprint(d.spareGPU))
	d.mustRun("gpus", "drain", "0", "--wait")
}

func (d *duel) killEngine() {
	model, before := d.models[d.rand.IntN(len(d.models))], time.Now()
	for _, p := range harness.Processes(d.server.Data) {
		if slices.ContainsFunc(d.events("ready", model), func(e engineEvent) bool { return e.PID == p.PID }) {
			p.Kill()
		}
	}
	d.killedAt[model] = [2]time.Time{before, time.Now()}
}

// stepClock steps the server's wall clock by an hour or a day, and not its monotonic clock. A test must not set the
// machine's clock, and libfaketime does not work on Go, so this changes the epoch in the server's time.Now as a
// debugger would. That depends on the compiler, so it is left to make check-endpoint.
func (d *duel) stepClock() {
	const epoch = 2682288000 // seconds from 1885 to 1970: unixToInternal - minWall in package time
	step := []int64{-3600, 3600, 86400}[d.rand.IntN(3)]
	memory, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", d.server.Cmd.Process.Pid), os.O_RDWR, 0)
	defer memory.Close() //nolint:staticcheck // A nil file can be closed.
	if err != nil || !atFullSize() {
		d.counts["not possible here: clock step"]++
		return
	}
	program, err := elf.Open(d.binary)
	harness.Must(d.t, err)
	defer program.Close()
	lines, err1 := program.Section(".gopclntab").Data()
	text, err2 := program.Section(".text").Data()
	table, err3 := gosym.NewTable(nil, gosym.NewLineTable(lines, 0))
	harness.Must(d.t, errors.Join(err1, err2, err3))
	// Offsets count from Go's first function. The C runtime's code may precede that, so the search goes on a little.
	now := table.LookupFunc("time.Now")
	code, pattern := text[now.Entry:now.End+4096], binary.LittleEndian.AppendUint32(nil, epoch)
	at := bytes.Index(code, pattern)
	if at < 0 {
		d.t.Fatal("time.Now does not contain its epoch")
	}
	_, err = memory.WriteAt(binary.LittleEndian.AppendUint32(nil, uint32(epoch+step)), int64(program.Section(".text").Addr+now.Entry)+int64(at))
	harness.Must(d.t, err)
	var activity struct{ Now time.Time }
	harness.Must(d.t, d.api.call(d.ctx, "GET", "/v1/model-activity", nil, &activity))
	if time.Since(activity.Now).Abs() < 30*time.Minute {
		d.t.Fatal("the server's clock has not moved")
	}
}
