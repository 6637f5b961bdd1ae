package protocol

import (
	"bytes"
	"encoding/json"
	"os"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cdi"
	"github.com/gpupool/gpupool/internal/site/runner/fence"
)

// TestEncoding pins every file and message. Running shims of earlier releases read and write these
// forms, so a case may gain a key but must never lose or change one.
func TestEncoding(t *testing.T) {
	at := time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)
	user := &people.Account{User: work.User{Name: "ann", UID: 1, GID: 2, Groups: []uint32{3}}, Home: "/h"}
	size := work.Terminal{Cols: 80, Rows: 24}
	const userJSON = `{"name":"ann","uid":1,"gid":2,"groups":[3],"home":"/h"}`
	spec := runner.Spec{
		ID: runner.ID{Task: 7, Epoch: 2, Member: 1}, Tenant: "a", Name: "n", Pool: "p", Host: "h", Command: []string{"true"},
		Dir: "/d", Env: []string{"A=1"}, Secrets: []string{"K=k"}, User: &user.User, ShellEnvName: ".shell-1", Devices: []string{"GPU-1"},
		DeviceNodes: []string{"/dev/nvidia1"}, HostMounts: []string{"/s"}, Slices: "1g", Fractional: true, SignalLeaderOnly: true, Members: 2, CPUMilli: 500, MemoryMiB: 64,
		GPUs: []driver.Device{{UUID: "GPU-1", Index: 1, Minor: 1, MIG: true}}, MPS: &driver.MPS{Control: "c", Pipe: "p", Shm: "s"},
		Gang:    runner.Gang{Hosts: []string{"h"}, Peers: []string{"::1"}, Port: 9},
		Streams: work.Streams{Stdin: true, SeparateStderr: true, Terminal: size}, Container: work.Container{Image: "i", Network: "none"},
		HostMemoryShareMiB: 32, Grace: time.Second, Signal: "USR1",
	}
	for _, c := range []struct {
		value any
		want  string
	}{
		{spec, `{"id":{"task":7,"epoch":2,"member":1},"tenant":"a","name":"n","pool":"p","host":"h","command":["true"],
			"dir":"/d","env":["A=1"],"secrets":["K=k"],"user":{"name":"ann","uid":1,"gid":2,"groups":[3]},"shell":".shell-1","devices":["GPU-1"],
			"nodes":["/dev/nvidia1"],"shared":["/s"],"slices":"1g","parts":true,"gpus":[{"uuid":"GPU-1","index":1,"minor":1,"mig":true}],
			"mps":{"control":"c","pipe":"p","shm":"s"},"leader":true,"gang":{"hosts":["h"],"peers":["::1"],"port":9},
			"stdin":true,"split":true,"terminal":{"cols":80,"rows":24},"image":"i","network":"none",
			"members":2,"cpu_milli":500,"memory_mib":64,"memory_share_mib":32,"grace":1000000000,"signal":"USR1"}`},
		{Launch{LogMaxMiB: 16, LogFiles: 3, Confinement: Confinement{Cgroup: "/c", Cores: Cores{1}, OOMScoreAdj: 9}, User: user, WorkDir: "/w",
			Secrets: secrets.Store{Dir: "/s", Credentials: "/r"}, AllowedDirs: []string{"/d"}, BootID: "b", UseDeviceUUIDs: true,
			Fence: &DeviceFence{Group: fence.Group{Dir: "/f", V1: true}, Root: "/r"}, Container: &Container{
				RejectReason: "no", Run: []string{"run"}, PIDFile: "/p", Name: "n", Exec: []string{"exec"}, Remove: []string{"rm"},
				InspectOOM: []string{"inspect"}, CDI: "/c", Devices: cdi.Spec{Version: "0.5.0", Kind: "a/b"}, Home: "/tmp"}},
			`{"spec":{"id":{"task":0,"epoch":0,"member":0},"tenant":"","pool":"","host":"","command":null,"members":0},
			"log_max_mib":16,"log_files":3,"cgroup":"/c","cores":[1],"oom_score_adj":9,
			"container":{"refused":"no","run":["run"],"pid_file":"/p","name":"n","exec":["exec"],"remove":["rm"],"killed":["inspect"],"cdi":"/c",
			"devices":{"cdiVersion":"0.5.0","kind":"a/b","devices":null},"home":"/tmp"},"user":` + userJSON + `,"work":"/w",
			"secrets":{"Dir":"/s","Credentials":"/r"},"dirs":["/d"],"boot":"b","fence":{"dir":"/f","v1":true,"root":"/r"},"uuids":true}`},
		{ProgramState{PID: 5, StartTicks: 6, Started: at, Container: true}, `{"pid":5,"since":6,"started":"2026-12-01T08:00:00Z","container":true}`},
		{StopRequest{KillAt: at, Signal: "USR1"}, `{"kill":"2026-12-01T08:00:00Z","signal":"USR1"}`},
		{runner.Exit{Code: 137, Signal: "SIGKILL", OOM: true, LostReason: "l", KilledExternally: true, Ended: at, Used: &work.Usage{UserCPU: 1, SystemCPU: 2, MaxRSSKiB: 3}},
			`{"code":137,"signal":"SIGKILL","oom":true,"lost":"l","down":true,"ended":"2026-12-01T08:00:00Z","used":{"user_cpu":1,"system_cpu":2,"max_rss_kib":3}}`},
		{Request{Op: OpExec, Signal: "INT", Terminal: size, Port: 80, Text: "t", Exec: runner.Exec{Command: []string{"sh"}, Env: []string{"A=1"}, Terminal: size, LocalUser: true}},
			`{"do":"exec","signal":"INT","terminal":{"cols":80,"rows":24},
			"exec":{"command":["sh"],"env":["A=1"],"terminal":{"cols":80,"rows":24},"typed":true},"port":80,"text":"t"}`},
		{Response{RefusalReason: "no", BytesReceived: 4, Closed: true, Exit: &runner.Exit{Code: 1, Ended: at}},
			`{"refused":"no","taken":4,"closed":true,"exit":{"code":1,"ended":"2026-12-01T08:00:00Z"}}`},
		{ExecSpec{Command: []string{"sh"}, Dir: "/d", AllowedDirs: []string{"/"}, Env: Environ{"A=\xff", "B=2"}, SubmittedLocally: true, User: user, Umask: new(0o22),
			Limits: map[int]secrets.Limit{7: {Soft: 1, Hard: 2}}, Batch: BatchSetup{Output: "o", Error: "e", Append: true, Gang: true, InArray: true},
			Cores: Cores{1}, OOMScoreAdj: 9, Fence: &fence.Group{Dir: "/f"}, NoSysAdmin: true},
			`{"command":["sh"],"dir":"/d","dirs":["/"],"env":"QT3/AEI9Mg==","typed":true,"user":` + userJSON + `,"umask":18,
			"limits":{"7":{"now":1,"most":2}},"batch":{"output":"o","error":"e","append":true,"gang":true,"in_array":true},
			"cores":[1],"oom_score_adj":9,"fence":{"dir":"/f"},"no_sys_admin":true}`},
		{Transfer{Dir: "/d", User: user, ModTimeCutoff: at, UnpackedAt: at}, `{"dir":"/d","user":` + userJSON + `,"time":"2026-12-01T08:00:00Z","made":"2026-12-01T08:00:00Z"}`},
	} {
		var want bytes.Buffer
		if err := json.Compact(&want, []byte(c.want)); err != nil {
			t.Fatal(err)
		}
		if got, err := json.Marshal(c.value); err != nil || string(got) != want.String() {
			t.Errorf("%T is encoded as\n%s, %v; want\n%s", c.value, got, err, &want)
		}
		decoded := reflect.New(reflect.TypeOf(c.value))
		if err := json.Unmarshal(want.Bytes(), decoded.Interface()); err != nil || !reflect.DeepEqual(decoded.Elem().Interface(), c.value) {
			t.Errorf("%T is decoded as %+v, %v", c.value, decoded.Elem(), err)
		}
	}
}

func TestNames(t *testing.T) {
	for want, got := range map[string][]string{
		"spec.json lock started made state.json stop.json exit.json socket shim.err init.pid oom movable polls.json work": {
			FileSpec, FileLock, FileStarted, FileWorkDirCreated, FileState, FileStop, FileExit, FileSocket, FileShimLog, FileInit, FileOOM, FileMovable, FilePolls, DirWork,
		},
		"end news input close resize signal warn exec dial": {OpWait, OpFollow, OpInput, OpCloseInput, OpResize, OpSignal, OpWarn, OpExec, OpDial},
		"ok GPUPOOL_DIR pack unpack":                        {Ready, DirVariable, PackCommand, UnpackCommand},
		"/r/7.2.1": {
			string(DirOf("/r", runner.ID{Task: 7, Epoch: 2, Member: 1})),
		},
	} {
		if !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("got %q, want %s", got, want)
		}
	}
}

// A request is one line, and descriptors come with the response. The directory is too
// deep for a socket's address.
func TestFraming(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux can name a directory by a descriptor")
	}
	dir := Dir(t.TempDir() + "/" + strings.Repeat("d", 120))
	if err := os.Mkdir(string(dir), 0o700); err != nil {
		t.Fatal(err)
	}
	l, err := dir.Listen()
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	defer l.Close()
	client, err := dir.Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	shim, err := l.AcceptUnix()
	if err != nil {
		t.Fatal(err)
	}
	defer shim.Close()
	file, err := os.Open(string(dir))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	Respond(shim, Response{BytesReceived: 4}, file)
	conn, err := Call(client, Request{Op: OpDial, Port: 80})
	if err != nil || conn.Response.BytesReceived != 4 || len(conn.Files) != 1 {
		t.Fatalf("the server got %+v, %v", conn, err)
	}
	defer conn.Files[0].Close()
	b := make([]byte, 100)
	if n, err := shim.Read(b); string(b[:n]) != `{"do":"dial","port":80}`+"\n" {
		t.Errorf("the shim got %q, %v", b[:n], err)
	}
}
