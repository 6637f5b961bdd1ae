package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/fence"
)

// deviceTree makes the device nodes of three GPUs, the last with two MIG instances. Their majors are
// reserved for local use and have no driver, so opening one fails with ENXIO if it is allowed, and with
// EPERM if it is fenced.
func deviceTree(t *testing.T) string {
	hosttest.RequireRoot(t, "make device nodes and cgroups")
	root := t.TempDir()
	for _, dir := range []string{"dev/nvidia-caps", "proc/driver/nvidia-caps"} {
		check(t, os.MkdirAll(filepath.Join(root, dir), 0o755))
	}
	check(t, os.WriteFile(root+"/proc/driver/nvidia-caps/mig-minors", []byte("config 1\ngpu2/gi1/access 12\ngpu2/gi2/access 21\ngpu2/gi2/ci0/access 22\n"), 0o600))
	for name, number := range map[string]uint64{
		"nvidiactl": unix.Mkdev(60, 255), "nvidia0": unix.Mkdev(60, 0), "nvidia1": unix.Mkdev(60, 1), "nvidia2": unix.Mkdev(60, 2),
		"nvidia-caps/nvidia-cap12": unix.Mkdev(61, 12), "nvidia-caps/nvidia-cap21": unix.Mkdev(61, 21), "nvidia-caps/nvidia-cap22": unix.Mkdev(61, 22),
	} {
		if err := unix.Mknod(filepath.Join(root, "dev", name), unix.S_IFCHR|0o666, int(number)); err != nil {
			hosttest.SkipOptional(t, "device nodes cannot be made: "+err.Error())
		}
	}
	if _, err := unix.Open(root+"/dev/nvidia0", unix.O_RDONLY, 0); !errors.Is(err, unix.ENXIO) {
		hosttest.SkipOptional(t, fmt.Sprint("device nodes in temporary directories cannot be opened: ", err))
	}
	return root
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// testCgroup makes a cgroup for one test. A machine need not have both versions.
func testCgroup(t *testing.T, v1 bool) fence.Group {
	parent, found := fence.OwnV1()
	if !v1 {
		found = false
		for _, dir := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
			if _, err := os.Stat(filepath.Join(dir, "cgroup.controllers")); err == nil {
				parent, found = fence.Group{Dir: dir}, true
			}
		}
	}
	if !found {
		hosttest.SkipOptional(t, "this version of cgroups is not mounted")
	}
	g := parent.Child(fmt.Sprint("gpupool-test-", os.Getpid()))
	if err := os.Mkdir(g.Dir, 0o755); err != nil {
		hosttest.SkipOptional(t, "cgroups cannot be made")
	}
	t.Cleanup(func() { check(t, os.Remove(g.Dir)) }) // fails if a member's group is left in it
	if err := g.Probe(); err != nil && (v1 || os.IsPermission(err) || strings.Contains(err.Error(), "not permitted") || strings.Contains(err.Error(), "not implemented")) {
		hosttest.SkipOptional(t, "device cgroups cannot be set up: "+err.Error())
	}
	return g
}

func newTestRunner(t *testing.T, o Options) (*Runner, context.Context) {
	exe, err := os.Executable()
	check(t, err)
	o.ShimCommand = []string{exe, "__shim"}
	t.Setenv("GORACE", "atexit_sleep_ms=0")
	r, err := New(t.TempDir(), o)
	check(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return r, ctx
}

// outputOf waits for a member and returns its output.
func outputOf(ctx context.Context, t *testing.T, r *Runner, id runner.ID) string {
	t.Helper()
	_, err := r.Wait(ctx, id)
	check(t, err)
	log, err := r.Logs(ctx, id, runner.LogOptions{})
	check(t, err)
	defer log.Close()
	b, err := io.ReadAll(log)
	check(t, err)
	return strings.TrimSpace(string(b))
}

// A task can open its own GPUs and MIG instance and no others, whatever its environment says, and
// its GPUs are numbered from 0.
func TestFence(t *testing.T) {
	const script = `printf '[%s] %s:' "$CUDA_VISIBLE_DEVICES" "$GPUPOOL_GPU_UUIDS"; cd "$0/dev"
for node in nvidiactl nvidia[0-9] nvidia-caps/*; do env -i /bin/cat $node 2>&1 | grep -q 'not permitted' || printf ' %s' ${node##*/}; done
[ $((0x$(sed -n 's/^CapEff:\t//p' /proc/self/status) >> 21 & 1)) = 1 ] || printf ' without CAP_SYS_ADMIN'`
	for version, v1 := range map[string]bool{"v1": true, "v2": false} {
		t.Run(version, func(t *testing.T) {
			root := deviceTree(t)
			r, ctx := newTestRunner(t, Options{Fence: &Fence{Root: root, Parent: testCgroup(t, v1)}})
			for i, c := range []struct {
				spec runner.Spec
				want string
			}{
				{runner.Spec{Devices: []string{"GPU-1", "GPU-2"}, GPUs: []driver.Device{{Index: 1, Minor: 1}, {Index: 2, Minor: 2}}, DeviceNodes: []string{"/dev/nvidiactl", "/dev/nvidia1", "/dev/nvidia2"}},
					"[0,1] GPU-1,GPU-2: nvidiactl nvidia1 nvidia2 nvidia-cap12 nvidia-cap21 nvidia-cap22"},
				{runner.Spec{Devices: []string{"MIG-a"}, GPUs: []driver.Device{{Index: -1, Minor: 2, MIG: true}}, DeviceNodes: []string{"/dev/nvidia2", "/dev/nvidia-caps/nvidia-cap21", "/dev/nvidia-caps/nvidia-cap22"}},
					"[0] MIG-a: nvidiactl nvidia2 nvidia-cap21 nvidia-cap22 without CAP_SYS_ADMIN"},
				{runner.Spec{Devices: []string{"GPU-7"}, GPUs: []driver.Device{{Index: 7, Minor: 7}}, DeviceNodes: []string{"/dev/nvidiactl"}}, // its node is missing
					"[7] GPU-7: nvidiactl nvidia0 nvidia1 nvidia2 nvidia-cap12 nvidia-cap21 nvidia-cap22"},
				{runner.Spec{}, "[] : nvidiactl nvidia-cap12 nvidia-cap21 nvidia-cap22"},
			} {
				c.spec.ID, c.spec.Command = runner.ID{Task: uint64(i + 1), Epoch: 1}, []string{"sh", "-c", script, root}
				check(t, r.Start(ctx, c.spec))
				got := outputOf(ctx, t, r, c.spec.ID)
				if t.Log(got); got != c.want {
					t.Errorf("got  %s\nwant %s", got, c.want)
				}
			}
		})
	}
}

// A closed fence denies a task its own GPU. A resume opens that GPU again, and no other.
func TestClosedFence(t *testing.T) {
	const script = `cd "$0"; for step in closed open; do until [ -e $step ]; do sleep 0.01; done; printf '%s:' $step
for node in dev/nvidiactl dev/nvidia[0-9]; do cat $node 2>&1 | grep -q 'not permitted' || printf ' %s' ${node##*/}; done; echo; touch $step.done; done`
	for version, v1 := range map[string]bool{"v1": true, "v2": false} {
		t.Run(version, func(t *testing.T) {
			root := deviceTree(t)
			r, ctx := newTestRunner(t, Options{Fence: &Fence{Root: root, Parent: testCgroup(t, v1)}})
			s := runner.Spec{ID: runner.ID{Task: 1, Epoch: 1}, Command: []string{"sh", "-c", script, root},
				Devices: []string{"GPU-1"}, GPUs: []driver.Device{{Index: 1, Minor: 1}}, DeviceNodes: []string{"/dev/nvidiactl", "/dev/nvidia1"}}
			await := func(done func() bool) {
				for !done() && ctx.Err() == nil {
					time.Sleep(time.Millisecond)
				}
			}
			check(t, r.Start(ctx, s))
			await(func() bool { st, _ := r.Status(s.ID); return st.State == runner.Running })
			check(t, errors.Join(r.CloseFence(s.ID), r.CloseFence(s.ID))) // A restarted server closes it again.
			check(t, os.WriteFile(root+"/closed", nil, 0o600))
			await(func() bool { _, err := os.Stat(root + "/closed.done"); return err == nil })
			check(t, r.Resume(ctx, s.ID, nil, nil))
			check(t, os.WriteFile(root+"/open", nil, 0o600))
			if got, want := outputOf(ctx, t, r, s.ID), "closed: nvidiactl\nopen: nvidiactl nvidia1"; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

// Where there is no fence, a task runs all the same, with the machine's numbers or with UUIDs.
func TestUnfenced(t *testing.T) {
	for want, o := range map[string]Options{
		"3 PCI_BUS_ID GPU-3": {Fence: &Fence{Root: t.TempDir()}},
		"GPU-3 GPU-3":        {UseDeviceUUIDs: true},
	} {
		r, ctx := newTestRunner(t, o)
		s := runner.Spec{ID: runner.ID{Task: 1, Epoch: 1}, Devices: []string{"GPU-3"}, GPUs: []driver.Device{{Index: 3, Minor: 3}},
			Command: []string{"sh", "-c", "echo $CUDA_VISIBLE_DEVICES $CUDA_DEVICE_ORDER $GPUPOOL_GPU_UUIDS"}}
		check(t, r.Start(ctx, s))
		if got := outputOf(ctx, t, r, s.ID); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
