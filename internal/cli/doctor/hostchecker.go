package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// hostChecker holds the facts about the host that are gathered once and shared by all checks.
type hostChecker struct {
	ctx  context.Context
	opts Options

	moduleVersion string // empty if the kernel module is not loaded
	pciAddresses  []string
	gpus          []GPU
	hardware      Hardware // from NVML or nvidia-smi
	nvmlErr       error    // the error of NVML, or else of nvidia-smi
	credentials   credentials
	procs         []proc

	diskInfo  Disk
	diskErr   error
	serverURL string
	serverErr error // nil if the server responds
}

var errNoServer = errors.New("no server has used the data directory yet")

// credentials holds this process's effective UID (-1 if unknown) and capability mask.
type credentials struct {
	uid  int
	caps uint64
}

// proc is a process that uses the NVIDIA driver.
type proc struct {
	pid   int
	name  string
	nodes []string // NVIDIA device nodes that it has open
}

func newHostChecker(ctx context.Context, o Options) *hostChecker {
	hc := &hostChecker{ctx: ctx, opts: o}
	hc.moduleVersion = parseDriverVersion(hc.readFile("proc/driver/nvidia/version"))
	hc.pciAddresses = hc.nvidiaPCI()
	hc.credentials = parseCredentials(hc.readFile("proc/self/status"))
	hc.procs = hc.processes()
	hc.discoverGPUs()
	if o.Data != "" {
		hc.diskInfo, hc.diskErr = o.System.Disk(o.Data)
	}
	hc.serverErr = errNoServer
	if o.Server != nil {
		hc.serverURL, hc.serverErr = o.Server(ctx)
	}
	return hc
}

// discoverGPUs queries NVML, and falls back to nvidia-smi and then to /proc/driver/nvidia.
func (hc *hostChecker) discoverGPUs() {
	if hc.opts.Hardware != nil {
		hc.hardware, hc.nvmlErr = hc.opts.Hardware(hc.ctx)
		if hc.nvmlErr == nil {
			hc.hardware.Source = cmp.Or(hc.hardware.Source, "NVML")
			hc.gpus = hc.hardware.GPUs
			fillMissing(hc.gpus, hc.nvidiaSMI().GPUs)
			return
		}
	}
	hc.hardware = hc.nvidiaSMI()
	if len(hc.hardware.GPUs) > 0 {
		hc.gpus = hc.hardware.GPUs
		return
	}
	hc.gpus = hc.procGPUs()
}

// fillMissing completes the empty fields of gpus from the entries of others with the same UUID.
func fillMissing(gpus, others []GPU) {
	for i := range gpus {
		g := &gpus[i]
		if k := slices.IndexFunc(others, func(o GPU) bool { return o.UUID == g.UUID }); k >= 0 {
			o := others[k]
			g.MemoryMiB = cmp.Or(g.MemoryMiB, o.MemoryMiB)
			g.MIG, g.MIGPending = cmp.Or(g.MIG, o.MIG), cmp.Or(g.MIGPending, o.MIGPending)
			g.Persistence, g.ECC = cmp.Or(g.Persistence, o.Persistence), cmp.Or(g.ECC, o.ECC)
		}
	}
}

// isWSL reports whether this is WSL2, where the driver is that of Windows and all GPUs share one device node.
func (hc *hostChecker) isWSL() bool { return hc.moduleVersion == "" && hc.stat("dev/dxg") != nil }

// driverVersion is the driver's version, from whichever source reports it.
func (hc *hostChecker) driverVersion() string { return cmp.Or(hc.hardware.Driver, hc.moduleVersion) }

var versionPattern = lazyregexp.New(`\b\d{3}\.\d+(\.\d+)*\b`)

func parseDriverVersion(s string) string { return versionPattern().FindString(firstLine(s)) }

// nvidiaPCI lists NVIDIA's display devices on the bus, by address.
func (hc *hostChecker) nvidiaPCI() (found []string) {
	for _, dir := range hc.glob("sys/bus/pci/devices/*") {
		// 0x10de is NVIDIA's PCI vendor ID, and 0x03 is the class of display controllers.
		if strings.TrimSpace(hc.readFile(dir+"/vendor")) == "0x10de" && strings.HasPrefix(hc.readFile(dir+"/class"), "0x03") {
			found = append(found, path.Base(dir))
		}
	}
	return found
}

// procGPUs reads the GPUs from the kernel module's files in /proc.
func (hc *hostChecker) procGPUs() (gpus []GPU) {
	for i, file := range hc.glob("proc/driver/nvidia/gpus/*/information") {
		g := GPU{Index: i, Minor: i}
		for line := range strings.Lines(hc.readFile(file)) {
			k, v, _ := strings.Cut(line, ":")
			v = strings.TrimSpace(v)
			switch strings.TrimSpace(k) {
			case "Model":
				g.Name = v
			case "GPU UUID":
				g.UUID = v
			case "Device Minor":
				if n, err := strconv.Atoi(v); err == nil {
					g.Minor = n
				}
			}
		}
		gpus = append(gpus, g)
	}
	return gpus
}

// smiFields are the columns of the nvidia-smi query.
var smiFields = []string{"index", "name", "uuid", "driver_version", "memory.total", "mig.mode.current", "mig.mode.pending", "persistence_mode", "ecc.mode.current"}

// nvidiaSMI queries nvidia-smi, which reports no minor numbers, MIG instances or recovery actions.
func (hc *hostChecker) nvidiaSMI() (h Hardware) {
	if hc.lookPath("nvidia-smi") == "" ||
		(hc.moduleVersion == "" && !hc.isWSL()) { // No driver is loaded.
		return h
	}
	out, err := hc.opts.System.Run(hc.ctx, "nvidia-smi", "--query-gpu="+strings.Join(smiFields, ","), "--format=csv,noheader,nounits")
	if err != nil {
		hc.nvmlErr = cmp.Or(hc.nvmlErr, err)
		return h
	}
	h.Source = "nvidia-smi"
	for line := range strings.Lines(out) {
		f := strings.Split(strings.TrimSpace(line), ", ")
		if len(f) != len(smiFields) {
			continue
		}
		index, err := strconv.Atoi(f[0])
		if err != nil {
			continue
		}
		mem, _ := strconv.ParseInt(f[4], 10, 64)
		h.Driver = f[3]
		h.GPUs = append(h.GPUs, GPU{
			Index:       index,
			Minor:       index,
			Name:        f[1],
			UUID:        f[2],
			MemoryMiB:   mem,
			MIG:         onOff(f[5]),
			MIGPending:  onOff(f[6]),
			Persistence: onOff(f[7]),
			ECC:         onOff(f[8]),
		})
	}
	return h
}

func onOff(s string) string {
	switch strings.ToLower(strings.Trim(s, "[] ")) {
	case "enabled":
		return "on"
	case "disabled":
		return "off"
	}
	return "none" // [N/A], [Not Supported]
}

// parseCredentials reads /proc/self/status.
func parseCredentials(status string) (creds credentials) {
	creds.uid = -1
	for line := range strings.Lines(status) {
		f := strings.Fields(line)
		if len(f) < 2 {
			continue
		}
		switch f[0] {
		case "Uid:":
			// The line is "Uid: REAL EFFECTIVE SAVED FS". Take the effective UID, or the only one.
			if n, err := strconv.Atoi(f[min(2, len(f)-1)]); err == nil {
				creds.uid = n
			}
		case "CapEff:":
			creds.caps, _ = strconv.ParseUint(f[1], 16, 64)
		}
	}
	return creds
}

// processes finds MPS daemons, Fabric Manager, and every process that has an NVIDIA device open.
func (hc *hostChecker) processes() (found []proc) {
	for _, dir := range hc.glob("proc/[0-9]*") {
		pid, err := strconv.Atoi(path.Base(dir))
		if err != nil {
			continue
		}
		p := proc{pid: pid, name: hc.processName(dir)}
		for _, fd := range hc.glob(dir + "/fd/*") {
			to, err := fs.ReadLink(hc.opts.System.FS, fd)
			if err == nil && strings.HasPrefix(to, "/dev/nvidia") && !slices.Contains(p.nodes, to) {
				p.nodes = append(p.nodes, to)
			}
		}
		if len(p.nodes) > 0 || strings.HasPrefix(p.name, "nvidia-cuda-mps") || p.name == "nv-fabricmanager" {
			slices.Sort(p.nodes)
			found = append(found, p)
		}
	}
	slices.SortFunc(found, func(a, b proc) int { return cmp.Compare(a.pid, b.pid) })
	return found
}

// processName returns the name of a process. The kernel truncates comm to 15 bytes, so cmdline completes it.
func (hc *hostChecker) processName(dir string) string {
	comm := strings.TrimSpace(hc.readFile(dir + "/comm"))
	first, _, _ := strings.Cut(hc.readFile(dir+"/cmdline"), "\x00")
	if base := path.Base(strings.TrimSpace(first)); strings.HasPrefix(base, comm) && comm != "" {
		return base
	}
	return comm
}

func (p proc) String() string { return fmt.Sprintf("%s (PID %d)", cmp.Or(p.name, "?"), p.pid) }

// lessVersion compares versions number by number.
func lessVersion(a, b string) bool {
	return slices.CompareFunc(strings.Split(a, "."), strings.Split(b, "."), func(a, b string) int {
		x, _ := strconv.Atoi(a)
		y, _ := strconv.Atoi(b)
		return cmp.Compare(x, y)
	}) < 0
}

// boards maps words in the driver's name of a GPU to its model. The first match counts.
var boards = []struct{ family, variant, model string }{
	{"GB300", "", "GB300"}, {"B300", "", "B300"},
	{"GB200", "", "GB200-186GB"}, {"B200", "", "B200-180GB"},
	{"GH200", "144", "GH200-144GB"}, {"GH200", "", "GH200-96GB"}, {"H200", "", "H200-141GB"},
	{"H100", "NVL", "H100-94GB"}, {"H100", "", "H100-80GB"},
	{"A100", "40GB", "A100-40GB"}, {"A100", "", "A100-80GB"},
	{"RTX PRO 6000", "", "RTX-PRO-6000-Blackwell"},
}

// lookupModel finds a GPU's entry in the built-in MIG table by its product name.
func lookupModel(g GPU) (gpu.Model, bool) {
	name, models := strings.ToUpper(g.Name), gpu.Builtin()
	for _, b := range boards {
		i := slices.IndexFunc(models, func(m gpu.Model) bool { return m.Key == b.model })
		if i >= 0 && strings.Contains(name, b.family) && strings.Contains(name, b.variant) {
			return models[i], true
		}
	}
	return gpu.Model{}, false
}
