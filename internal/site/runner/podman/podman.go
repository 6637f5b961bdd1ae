// Package podman runs members of tasks in containers, by podman's command line: no daemon
// is needed, and none can lose a container. Each runs under a shim (site/shim), as a process does,
// so both are stored, stopped and recovered in the same way (docs/adr/012-containers.md).
//
// A container sees the slices of its member and no other device, by a device spec (CDI)
// that is made for it and removed with it. It costs what a process costs, and podman's own
// processes (podman run and conmon).
package podman

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cdi"
	"github.com/gpupool/gpupool/internal/site/runner/process"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// Options of a Runner. Zero values mean the defaults.
type Options struct {
	Command  []string // podman, with what comes before its subcommand; default podman
	Image    string   // of tasks that name none; "" = those run as processes
	Only     bool     // tasks without an image are refused instead
	Images   []string // patterns of images that tasks may name, with *; empty: any
	Pull     string   // always, missing, never or newer; default missing
	Volumes  []string // folders of the host that volumes may be in; empty: none
	Network  string   // of tasks that name none; default none
	Networks []string // that tasks may name; default none and bridge
	Pids     int      // processes and threads of a container; default 4096
	ShmMiB   int64    // of /dev/shm; default 1024
	Devices  string   // folder of device specs; default /var/run/cdi
	Toolkit  string   // device spec of NVIDIA's container toolkit; by default the one that is installed
	Root     string   // where /dev is that has the device nodes; "" = /. For tests

	User func(tenant string) string // UID:GID that a tenant's programs run as; "" or nil: as the image says
}

// kind of the devices in the specs that are made here.
const kind = "gpupool.dev/slice"

// Runner implements runner.Runner. Members without an image are processes.
type Runner struct {
	*process.Runner
	o        Options
	instance string

	pods       sync.Mutex // held while the pod of a gang is created or removed
	podRecords string     // a directory; see recordName
}

// New makes a runner that runs tasks with an image in containers, and the others as the
// runner of processes does. Root is that one's folder.
func New(processes *process.Runner, root string, o Options) *Runner {
	if len(o.Command) == 0 {
		o.Command = []string{"podman"}
	}
	o.Pull = cmp.Or(o.Pull, "missing")
	o.Network = cmp.Or(o.Network, "none")
	if len(o.Networks) == 0 {
		o.Networks = []string{"none", "bridge"}
	}
	o.Pids = cmp.Or(o.Pids, 4096)
	o.ShmMiB = cmp.Or(o.ShmMiB, 1024)
	o.Devices = cmp.Or(o.Devices, "/var/run/cdi")
	return &Runner{Runner: processes, o: o, instance: process.Instance(root), podRecords: filepath.Join(root, "pods")}
}

// Start implements runner.Runner. A task that asks for what it may not have ends at once,
// with code 126, and its log says why: trying again would not help.
func (r *Runner) Start(ctx context.Context, s runner.Spec) error {
	s.Image = cmp.Or(s.Image, r.o.Image)
	err := r.Refuses(s.Container)
	if err == nil && s.Image == "" {
		return r.Runner.Start(ctx, s)
	}
	var c protocol.Container
	if err == nil {
		c, err = r.container(s)
	}
	if err != nil {
		c = protocol.Container{Refused: err.Error()}
	}
	return r.startContainer(ctx, s, c)
}

// Refuses says why a task that asks for this may not run here, so that it can be said when
// it is submitted. Start looks again.
func (r *Runner) Refuses(c work.Container) error {
	image := cmp.Or(c.Image, r.o.Image)
	switch {
	case image == "" && r.o.Only:
		return fmt.Errorf("tasks run in containers here: give an --image")
	case image == "" && (len(c.Volumes) > 0 || c.Network != ""):
		return fmt.Errorf("volumes and a network are for containers, and this task runs as a process: give an --image, or leave them out")
	case image != r.o.Image && fromHost(image) && !slices.ContainsFunc(r.o.Images, func(p string) bool { return fromHost(p) && matches([]string{p}, image) }):
		return fmt.Errorf("image %s may not be run here: expected one of a registry, such as docker.io/library/python:3.12", image)
	case image != "" && !matches(r.o.Images, image):
		return fmt.Errorf("image %s may not be run here: expected one like %s", image, strings.Join(r.o.Images, ", "))
	}
	if _, err := r.network(c); err != nil {
		return err
	}
	_, err := r.volumes(c)
	return err
}

// container says how a member is run.
func (r *Runner) container(s runner.Spec) (protocol.Container, error) {
	// Two servers on a machine do not meet, nor one and what an earlier one left.
	id := strings.ReplaceAll(s.ID.String(), ".", "-") + "-" + r.instance
	name := "gpupool-" + id
	c := protocol.Container{PIDFile: r.PIDFile(s.ID), Home: "/tmp", Name: name, Exec: r.podman("exec", "--interactive", "--detach-keys", ""),
		Remove: r.podman("rm", "--force", "--ignore", "--volumes", "--time", "0", name),
		Killed: r.podman("inspect", "--format", "{{.State.OOMKilled}}", name),
		CDI:    filepath.Join(r.o.Devices, name+".json")}
	network, err := r.network(s.Container)
	if err != nil {
		return c, err
	}
	c.Devices, err = r.devices(id, s)
	if err != nil {
		return c, err
	}
	confinement, err := r.Confine(s)
	if err != nil {
		return c, err
	}
	networkFlag := "--network"
	if inPod(s, network) {
		networkFlag, network = "--pod", r.podName(s.ID)
		confinement.Cgroup = "" // A pod's containers stay under the pod's cgroup manager.
	}
	args := []string{"run", "--name", name, "--replace", "--pidfile", c.PIDFile, "--init", "--log-driver", "none", "--sig-proxy=false", "--http-proxy=false",
		"--pull", r.o.Pull, networkFlag, network, "--device", kind + "=" + id,
		// What an image asks for by itself: a health check would run outside what is suspended and
		// ended with the task, and its volumes would be disk of the host without a bound.
		"--no-healthcheck", "--image-volume", "tmpfs",
		"--read-only", "--read-only-tmpfs=false", "--tmpfs", "/tmp:rw,nosuid,nodev,mode=1777",
		"--cap-drop", "all", "--security-opt", "no-new-privileges",
		"--pids-limit", strconv.Itoa(r.o.Pids),
		// Since podman 4.7, --read-only-tmpfs=false makes podman's own /dev/shm read-only.
		"--tmpfs", fmt.Sprintf("/dev/shm:rw,nosuid,nodev,noexec,mode=1777,size=%dm", r.o.ShmMiB),
		"--label", "gpupool.task=" + strconv.FormatUint(s.ID.Task, 10), "--label", "gpupool.epoch=" + strconv.FormatUint(uint64(s.ID.Epoch), 10),
		"--label", "gpupool.member=" + strconv.Itoa(s.ID.Member), "--label", "gpupool.tenant=" + s.Tenant}
	args = append(confine(args, confinement), limits(s)...)
	args = append(args, r.user(s)...)
	if s.Dir != "" {
		args = append(args, "--workdir", s.Dir)
	}
	if s.Stdin || s.Terminal != (work.Terminal{}) {
		args = append(args, "--interactive", "--detach-keys", "")
	}
	if s.Terminal != (work.Terminal{}) {
		args = append(args, "--tty")
	}
	volumes, err := r.volumes(s.Container)
	if err == nil && s.User != nil && s.User.UID != 0 {
		err = seen(*s.User, s.Volumes)
	}
	if err != nil {
		return c, err
	}
	// The image's entry point does not stand before a command that is given whole.
	args = append(append(args, volumes...), "--entrypoint", "", s.Image)
	c.Run = r.podman(append(args, s.Command...)...)
	return c, nil
}

// user says whom a member runs as: its submitter, who can do no more in a container than outside.
func (r *Runner) user(s runner.Spec) (args []string) {
	switch {
	case s.User != nil && s.User.UID == 0: // as the image says
	case s.User != nil:
		args = append(args, "--user", fmt.Sprintf("%d:%d", s.User.UID, s.User.GID))
		for _, g := range s.User.Groups {
			args = append(args, "--group-add", strconv.FormatUint(uint64(g), 10))
		}
	case r.o.User != nil:
		if u := r.o.User(s.Tenant); u != "" {
			args = append(args, "--user", u)
		}
	}
	return args
}

// seen refuses volumes that a user could not read where they lie: mounted, they would be past the
// folders that keep the user out.
func seen(u work.User, volumes []work.Volume) error {
	for _, v := range volumes {
		if !people.CanRead(u, v.Source) {
			return fmt.Errorf("volume %s: user %s may not read %s", v, u.Name, v.Source)
		}
	}
	return nil
}

func (r *Runner) podman(args ...string) []string {
	return append(slices.Clip(r.o.Command), args...)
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
		// In a scope of its own, systemd would signal the container as soon as a shutdown begins.
		args = slices.Concat([]string{"--cgroup-manager", "cgroupfs"}, args, []string{"--cgroup-parent", parent})
	}
	return args
}

// limits of CPU and memory. What does not fit is not swapped out: GPUs would wait for it.
func limits(s runner.Spec) (args []string) {
	if s.CPUMilli > 0 {
		args = append(args, "--cpus", strconv.FormatFloat(float64(s.CPUMilli)/1000, 'f', -1, 64))
	}
	if s.MemoryMiB > 0 {
		m := strconv.FormatInt(s.MemoryMiB, 10) + "m"
		args = append(args, "--memory", m, "--memory-swap", m)
	}
	return args
}

func (r *Runner) network(c work.Container) (string, error) {
	switch {
	case c.Network == "" || c.Network == r.o.Network:
		return r.o.Network, nil
	case !slices.Contains(r.o.Networks, c.Network):
		return "", fmt.Errorf("network %s may not be used here: expected one of %s", c.Network, strings.Join(r.o.Networks, ", "))
	}
	return c.Network, nil
}

// volumes checks where each leads, after every link was followed, and gives podman that
// path: a link that is changed later leads nowhere else. A device node that lies in one
// cannot be opened, and no program there makes its caller someone else.
func (r *Runner) volumes(c work.Container) (args []string, err error) {
	for _, v := range c.Volumes {
		source, err := people.RealPath(v.Source)
		if err != nil && program.Within(r.o.Volumes, v.Source) { // elsewhere it is nobody's business what is there
			return nil, fmt.Errorf("volume %s: %s is not there on this host, or its mount does not respond", v, v.Source)
		}
		if err != nil || !program.Within(r.o.Volumes, source) {
			return nil, fmt.Errorf("volume %s may not be mounted here: expected a directory in one of %s", v, cmp.Or(strings.Join(r.o.Volumes, ", "), "none: podman.volumes is empty"))
		}
		if strings.ContainsAny(source, ":,\"") || strings.ContainsAny(v.Target, ",\"") {
			return nil, fmt.Errorf("volume %s: a path with a colon, a comma or a quote cannot be mounted", v)
		}
		mount := "type=bind,src=" + source + ",dst=" + v.Target + ",bind-propagation=rprivate,nosuid,nodev"
		if v.ReadOnly {
			mount += ",readonly"
		}
		args = append(args, "--mount", mount)
	}
	return args, nil
}

// devices is the device spec of a member: the nodes and paths that its driver named and,
// if there are any, what NVIDIA's toolkit says that every container with a GPU needs.
func (r *Runner) devices(name string, s runner.Spec) (cdi.Spec, error) {
	var e cdi.Edits
	if len(s.Nodes) > 0 {
		var err error
		if e, err = toolkitEdits(cmp.Or(r.o.Toolkit, findToolkit(""))); err != nil {
			return cdi.Spec{}, err
		}
	}
	for _, node := range s.Nodes {
		n := cdi.Node{Path: node}
		if r.o.Root != "" {
			n.Host = filepath.Join(r.o.Root, node)
		}
		e.Nodes = append(e.Nodes, n)
	}
	for _, p := range s.Shared {
		e.Mounts = append(e.Mounts, cdi.Mount{Host: p, Path: p, Options: []string{"rbind", "rprivate", "nosuid", "nodev"}})
	}
	if s.MPS != nil {
		// MPS clients and their server talk through files in /dev/shm, so NVIDIA's device plugin mounts the
		// daemon's too (internal/plugin/mps.go). It replaces the container's private one.
		e.Mounts = append(e.Mounts, cdi.Mount{Host: s.MPS.Shm, Path: "/dev/shm", Options: []string{"rbind", "rprivate", "nosuid", "nodev", "noexec"}})
	}
	return cdi.Spec{Version: cdi.Version, Kind: kind, Devices: []cdi.Device{{Name: name, Edits: e}}}, nil
}

// fromHost reports whether podman would take an image from somewhere on this machine. It would read
// that as root, and an archive says itself whose name its images get: they would replace others.
func fromHost(image string) bool {
	from, _, more := strings.Cut(image, ":")
	return more && slices.Contains([]string{"containers-storage", "dir", "docker-archive", "docker-daemon", "oci", "oci-archive", "ostree", "sif", "tarball"}, from)
}

// matches reports whether an image is like one of the patterns; without any all are. A *
// stands for anything, slashes too.
func matches(patterns []string, image string) bool {
	flat := strings.NewReplacer("/", "\x00").Replace // path.Match lets no * pass a slash
	return len(patterns) == 0 || slices.ContainsFunc(patterns, func(p string) bool {
		ok, err := path.Match(flat(p), flat(image))
		return err == nil && ok
	})
}
