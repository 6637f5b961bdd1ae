// Package podman runs task members in containers through the podman CLI, without a daemon. A container runs under the
// same supervisor process (site/shim) as a plain process, so both are stored, stopped and recovered in the same way
// (docs/adr/012-containers.md).
//
// A CDI spec for each container exposes only its own GPU slices. Compared with a plain process, a container costs
// two more processes: podman run and conmon.
package podman

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cdi"
	"github.com/gpupool/gpupool/internal/site/runner/process"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// Options of a Runner. Zero values mean the defaults.
type Options struct {
	Command      []string // the podman binary and its global flags; default podman
	Image        string   // default image; if empty, tasks without an image run as processes
	RequireImage bool     // reject tasks without an image
	Images       []string // allowed image patterns, with * as the wildcard; empty allows all to admins, and public ones to others
	Pull         string   // always, missing, never or newer; default missing
	Volumes      []string // host directories below which volumes are allowed; empty allows none
	Network      string   // default network; default none
	Networks     []string // allowed networks; default none and bridge
	Pids         int      // limit on a container's processes and threads; see pidLimit for the default
	ShmMiB       int64    // size of /dev/shm; default 1024
	CDIDir       string   // directory for CDI specs; default /var/run/cdi
	Toolkit      string   // CDI spec of the NVIDIA Container Toolkit; detected by default
	Root         string   // prefixed to the host paths of device nodes, for tests
}

// cdiKind is the vendor and class of gpupool's CDI devices.
const cdiKind = "gpupool.dev/slice"

// Runner implements runner.Runner. Members without an image are processes.
type Runner struct {
	*process.Runner
	opts     Options
	instance string // distinguishes this server from others on the machine

	podsMu       sync.Mutex // held while the pod of a gang is created or removed
	podRecordDir string     // a directory; see recordNameFormat

	imageRecordDir string // see publicimage.Source
}

// New adds container support to a process runner. root must be that runner's state directory.
func New(processes *process.Runner, root string, o Options) *Runner {
	if len(o.Command) == 0 {
		o.Command = []string{"podman"}
	}
	o.Pull = cmp.Or(o.Pull, "missing")
	o.Network = cmp.Or(o.Network, "none")
	if len(o.Networks) == 0 {
		o.Networks = []string{"none", "bridge"}
	}
	o.ShmMiB = cmp.Or(o.ShmMiB, 1024)
	o.CDIDir = cmp.Or(o.CDIDir, "/var/run/cdi")
	return &Runner{
		Runner: processes, opts: o, instance: process.Instance(root),
		podRecordDir: filepath.Join(root, "pods"), imageRecordDir: filepath.Join(root, "images"),
	}
}

// Start implements runner.Runner. A task with forbidden options exits immediately with code 126 and the reason in
// its log, because a retry would not help.
func (r *Runner) Start(ctx context.Context, s runner.Spec) error { return r.start(ctx, s, nil) }

// start starts a member with its own volumes and the server's.
func (r *Runner) start(ctx context.Context, s runner.Spec, ownVolumes []work.Volume) (err error) {
	s.Image = cmp.Or(s.Image, r.opts.Image)
	if account := r.accountOf(s); account != nil {
		err = CheckReachable(*account, r.opts.Volumes, s.Volumes)
	}
	if err == nil {
		err = r.checkAllowed(s.Container)
	}
	if err == nil && s.Image == "" {
		return r.Runner.Start(ctx, s) // Run it as a plain process.
	}
	s.Network = cmp.Or(s.Network, r.opts.Network)
	if err == nil && !r.isKnown(s.ID) {
		if err := r.checkNetworkInstalled(s.Network); err != nil {
			return err // The task is queued again, and starts once the package is there.
		}
	}
	var c protocol.Container
	if err == nil {
		c, err = r.container(s, ownVolumes)
	}
	if err != nil {
		// The supervisor logs the reason and exits, instead of running a container.
		c = protocol.Container{RejectReason: err.Error()}
	}
	return r.startContainer(ctx, s, c)
}

// isKnown reports whether a member may have been started before.
func (r *Runner) isKnown(id runner.ID) bool {
	st, err := r.Status(id)
	return err != nil || st.State != runner.Exited || st.Exit != nil
}

// ValidateContainer returns an error if the image, volumes or network are not allowed, or this machine cannot provide
// the network. It is called at submission. Start checks the same again.
func (r *Runner) ValidateContainer(c work.Container) error {
	if err := r.checkAllowed(c); err != nil || cmp.Or(c.Image, r.opts.Image) == "" {
		return err
	}
	return r.checkNetworkInstalled(cmp.Or(c.Network, r.opts.Network))
}

func (r *Runner) checkAllowed(c work.Container) error {
	image := cmp.Or(c.Image, r.opts.Image)
	// An image from this machine, such as oci:/path, must be the default image or match a pattern that names a local
	// transport. The pattern * is not enough.
	allowsLocalImage := func(pattern string) bool {
		return usesLocalTransport(pattern) && imageAllowed([]string{pattern}, image)
	}
	switch {
	case image == "" && r.opts.RequireImage:
		return fmt.Errorf("tasks run in containers here: give an --image")
	case image == "" && (len(c.Volumes) > 0 || c.Network != ""):
		return fmt.Errorf("volumes and a network are for containers, and this task runs as a process: give an --image, or leave them out")
	case image != r.opts.Image && usesLocalTransport(image) && !slices.ContainsFunc(r.opts.Images, allowsLocalImage):
		return fmt.Errorf("image %s may not be run here: expected an image from a registry, such as docker.io/library/python:3.12", image)
	case image != "" && !imageAllowed(r.opts.Images, image):
		return fmt.Errorf("image %s may not be run here: expected one like %s", image, strings.Join(r.opts.Images, ", "))
	case c.Network != "" && c.Network != r.opts.Network && !slices.Contains(r.opts.Networks, c.Network):
		return fmt.Errorf("network %s may not be used here: expected one of %s; an admin can add it to podman.networks",
			c.Network, strings.Join(r.opts.Networks, ", "))
	}
	if public := r.publicImage(c); public != nil {
		if err := public.Check(); err != nil {
			return err
		}
	}
	_, err := resolveVolumes(r.opts.Volumes, c.Volumes)
	return err
}

// container builds the podman commands and the CDI spec of a member.
func (r *Runner) container(s runner.Spec, ownVolumes []work.Volume) (protocol.Container, error) {
	// The instance suffix avoids collisions with the containers of other servers on this machine.
	id := strings.ReplaceAll(s.ID.String(), ".", "-") + "-" + r.instance
	name := "gpupool-" + id
	c := protocol.Container{
		PIDFile:    r.PIDFile(s.ID),
		Home:       "/tmp",
		Name:       name,
		Exec:       r.podman("exec", "--interactive", "--detach-keys", ""),
		Remove:     r.podman("rm", "--force", "--ignore", "--volumes", "--time", "0", name),
		InspectOOM: r.podman("inspect", "--format", "{{.State.OOMKilled}}", name),
		CDI:        filepath.Join(r.opts.CDIDir, name+".json"),

		PublicImage:        r.publicImage(s.Container),
		BlocksHostLoopback: s.Network == isolatedNetwork,
	}
	var err error
	c.Devices, err = r.cdiSpec(id, s)
	if err != nil {
		return c, err
	}
	confinement, err := r.Confine(s)
	if err != nil {
		return c, err
	}
	args := r.runArgs(s, &c, id, confinement)
	mounts, sources, err := r.mountArgs(s, ownVolumes)
	if err != nil {
		return c, err
	}
	hookFlags := r.addMountCheck(&c, s, sources)
	// The task's command is complete, so the image's entry point must not be prepended.
	c.Run = r.podman(slices.Concat(hookFlags, args, mounts, []string{"--entrypoint", "", s.Image}, s.Command)...)
	return c, nil
}

// runArgs returns the arguments of podman run, up to its mounts. device is the name of the member's CDI device.
func (r *Runner) runArgs(s runner.Spec, c *protocol.Container, device string, confinement protocol.Confinement) []string {
	networkFlag, network := "--network", podmanNetwork(s.Network)
	if inPod(s) { // The members of a gang share a podman pod, to reach each other.
		networkFlag = "--pod"
		network = r.podName(s.ID)
		confinement.Cgroup = "" // A pod's containers stay under the pod's cgroup manager.
	}
	pull := r.opts.Pull
	if c.PublicImage != nil { // It runs by its ID.
		pull = "never"
	}
	args := []string{"run", "--name", c.Name, "--replace", "--pidfile", c.PIDFile, "--init", "--log-driver", "none", "--sig-proxy=false", "--http-proxy=false",
		"--pull", pull, networkFlag, network, "--device", cdiKind + "=" + device,
		// Override the image's own settings. A health check would run outside the processes that are suspended and
		// stopped with the task, and image volumes would use unbounded host disk.
		"--no-healthcheck", "--image-volume", "tmpfs",
		// U gives /tmp to the task's user, because Debian 12's runc replaces the mode by that of the image's directory.
		"--read-only", "--read-only-tmpfs=false", "--tmpfs", "/tmp:rw,nosuid,nodev,mode=1777,U",
		"--cap-drop", "all", "--security-opt", "no-new-privileges",
		"--pids-limit", strconv.Itoa(r.pidLimit(s)),
		// Since podman 4.7, --read-only-tmpfs=false makes podman's own /dev/shm read-only.
		"--tmpfs", fmt.Sprintf("/dev/shm:rw,nosuid,nodev,noexec,mode=1777,size=%dm", r.opts.ShmMiB),
		"--label", "gpupool.task=" + strconv.FormatUint(s.ID.Task, 10), "--label", "gpupool.epoch=" + strconv.FormatUint(uint64(s.ID.Epoch), 10),
		"--label", "gpupool.member=" + strconv.Itoa(s.ID.Member), "--label", "gpupool.tenant=" + s.Tenant}
	args = confine(args, confinement)
	args = append(args, limitArgs(s)...)
	args = append(args, r.userArgs(s)...)
	if s.Dir != "" {
		args = append(args, "--workdir", s.Dir)
	}
	if s.Stdin || s.Terminal != (work.Terminal{}) {
		args = append(args, "--interactive", "--detach-keys", "")
	}
	if s.Terminal != (work.Terminal{}) {
		args = append(args, "--tty")
	}
	return args
}

// accountOf returns the account that a member runs as, or nil if its image chooses the user. The submitter takes
// precedence, so that a container grants no extra access.
func (r *Runner) accountOf(s runner.Spec) *work.User {
	switch {
	case s.User != nil && s.User.UID == 0: // Root's tasks run as the image's user.
		return nil
	case s.User != nil:
		return s.User
	case s.Account != nil:
		return &s.Account.User
	}
	return nil
}

// userArgs gives the container its account's user and groups. Leaving a group out could also add access, because a mode
// such as 0705 keeps only that group out.
func (r *Runner) userArgs(s runner.Spec) []string {
	account := r.accountOf(s)
	if account == nil {
		return nil
	}
	args := []string{"--user", fmt.Sprintf("%d:%d", account.UID, account.GID)}
	for _, g := range account.Groups {
		args = append(args, "--group-add", strconv.FormatUint(uint64(g), 10))
	}
	return args
}

func (r *Runner) podman(args ...string) []string {
	return append(slices.Clip(r.opts.Command), args...)
}

// confine adds a member's confinement to the arguments of podman run.
func confine(args []string, c protocol.Confinement) []string {
	if c.OOMScoreAdj != 0 {
		args = append(args, "--oom-score-adj", strconv.Itoa(c.OOMScoreAdj))
	}
	if os.Geteuid() != 0 { // Rootless podman has the cgroups that systemd gives to its user, usually without cpuset.
		return args
	}
	if len(c.Cores) > 0 {
		args = append(args, "--cpuset-cpus", c.Cores.String())
	}
	if parent, ok := strings.CutPrefix(c.Cgroup, "/sys/fs/cgroup"); ok {
		// Avoid a separate systemd scope: systemd would signal the container as soon as a shutdown begins.
		args = slices.Concat([]string{"--cgroup-manager", "cgroupfs"}, args, []string{"--cgroup-parent", parent})
	}
	return args
}

// pidLimit returns the limit on a container's processes and threads. All engines of a model worker share one container,
// and each can have a thread for every core. So by default a worker gets the limit that it would have as a process.
func (r *Runner) pidLimit(s runner.Spec) int {
	const taskDefault = 4096
	switch {
	case r.opts.Pids != 0:
		return r.opts.Pids
	case s.Tenant == work.ModelsTenant && slices.Contains(s.Command, "__worker"):
		return max(taskDefault, proc.PIDLimit())
	}
	return taskDefault
}

// limitArgs returns the flags for CPU and memory limits. Swap is disabled, because it would leave GPUs waiting.
func limitArgs(s runner.Spec) (args []string) {
	if s.CPUMilli > 0 {
		args = append(args, "--cpus", strconv.FormatFloat(float64(s.CPUMilli)/1000, 'f', -1, 64))
	}
	if s.MemoryMiB > 0 {
		m := strconv.FormatInt(s.MemoryMiB, 10) + "m"
		args = append(args, "--memory", m, "--memory-swap", m)
	}
	return args
}

// cdiSpec returns a member's CDI spec: the device nodes and mounts from the GPU driver and, if it has device
// nodes, the libraries and hooks of the NVIDIA Container Toolkit.
func (r *Runner) cdiSpec(name string, s runner.Spec) (cdi.Spec, error) {
	var e cdi.Edits
	if len(s.DeviceNodes) > 0 {
		var err error
		if e, err = toolkitEdits(cmp.Or(r.opts.Toolkit, findToolkit(""))); err != nil {
			return cdi.Spec{}, err
		}
	}
	for _, node := range s.DeviceNodes {
		n := cdi.Node{Path: node}
		if r.opts.Root != "" {
			n.Host = filepath.Join(r.opts.Root, node)
		}
		e.Nodes = append(e.Nodes, n)
	}
	for _, p := range s.HostMounts {
		e.Mounts = append(e.Mounts, cdi.Mount{Host: p, Path: p, Options: []string{"rbind", "rprivate", "nosuid", "nodev"}})
	}
	if s.MPS != nil {
		// MPS clients and their server talk through files in /dev/shm, so NVIDIA's device plugin mounts the
		// daemon's too (internal/plugin/mps.go). It replaces the container's private one.
		e.Mounts = append(e.Mounts, cdi.Mount{
			Host:    s.MPS.Shm,
			Path:    "/dev/shm",
			Options: []string{"rbind", "rprivate", "nosuid", "nodev", "noexec"},
		})
	}
	return cdi.Spec{Version: cdi.Version, Kind: cdiKind, Devices: []cdi.Device{{Name: name, Edits: e}}}, nil
}
