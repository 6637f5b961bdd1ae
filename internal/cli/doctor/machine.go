package doctor

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Linux capability numbers, from capabilities(7).
const (
	capKill     = 5
	capSetgid   = 6
	capSetuid   = 7
	capPtrace   = 19
	capSysAdmin = 21
	capMknod    = 27
)

// checkPrivileges checks that this process may manage MIG and start tasks as other users.
func (hc *hostChecker) checkPrivileges() Result {
	if hc.credentials.uid < 0 {
		return skip("this process's capabilities are unknown")
	}
	var missing []string
	for _, c := range []struct {
		bit  uint
		name string
	}{
		{capSysAdmin, "CAP_SYS_ADMIN"}, {capSetuid, "CAP_SETUID"}, {capSetgid, "CAP_SETGID"},
		{capKill, "CAP_KILL"}, {capPtrace, "CAP_SYS_PTRACE"}, {capMknod, "CAP_MKNOD"},
	} {
		if !hc.hasLinuxCapability(c.bit) {
			missing = append(missing, c.name)
		}
	}
	user := "root"
	if hc.credentials.uid != 0 {
		user = fmt.Sprintf("user %d", hc.credentials.uid)
	}
	switch {
	case !hc.hasLinuxCapability(capSysAdmin):
		return warn("%s lacks CAP_SYS_ADMIN: it cannot manage MIG, and may be unable to fence tasks or run them as other users", user).
			withFix("sudo gpupool service install").
			withDetail("lacks " + strings.Join(missing, " "))
	case len(missing) > 0:
		return warn("%s lacks %s", user, strings.Join(missing, ", ")).withFix("sudo gpupool service install")
	}
	return ok("%s can manage MIG and run tasks as other users", user)
}

// checkCgroup checks that the CPU and memory of tasks can be limited.
func (hc *hostChecker) checkCgroup() Result {
	controllers := hc.readFile("sys/fs/cgroup/cgroup.controllers")
	if controllers == "" {
		if len(hc.glob("sys/fs/cgroup/*")) == 0 {
			return warn("no cgroups are mounted: tasks have no CPU or memory limits").withFix("mount | grep cgroup")
		}
		return warn("this machine uses cgroup v1: tasks have no CPU or memory limits").
			withFix(hc.kernelArgumentCommands("systemd.unified_cgroup_hierarchy=1")...)
	}
	var missing []string
	for _, c := range []string{"cpu", "memory"} {
		if !slices.Contains(strings.Fields(controllers), c) {
			missing = append(missing, c)
		}
	}
	if len(missing) > 0 {
		return warn("cgroup v2 lacks the controllers %s: those limits are not enforced",
			strings.Join(missing, ", ")).withFix("cat /sys/fs/cgroup/cgroup.controllers")
	}
	if hc.credentials.uid == 0 {
		return ok("cgroup v2, with the controllers %s", strings.TrimSpace(controllers))
	}
	// A user other than root must be able to write to this process's cgroup, which is listed as "0::PATH".
	_, own, _ := strings.Cut(hc.readFile("proc/self/cgroup"), "0::")
	own = firstLine(own)
	if info := hc.stat("sys/fs/cgroup" + own + "/cgroup.subtree_control"); info == nil || !hc.canReadWrite(info) {
		return warn("cgroup %s is not delegated to this user: tasks have no CPU or memory limits", own).
			withFix("sudo gpupool service install    # its unit has Delegate=yes")
	}
	return ok("cgroup v2, and %s is delegated to this user", own)
}

// kernelArgumentCommands returns the commands that add an argument to the kernel's command line.
func (hc *hostChecker) kernelArgumentCommands(arg string) []string {
	if hc.lookPath("grubby") != "" {
		return []string{"sudo grubby --update-kernel=ALL --args=" + arg, "sudo reboot"}
	}
	return []string{`sudo sed -i 's/^GRUB_CMDLINE_LINUX="/&` + arg + ` /' /etc/default/grub`, "sudo update-grub", "sudo reboot"}
}

// maxClockStep is how far the wall clock may diverge from the monotonic clock during the sample.
const maxClockStep = 50 * time.Millisecond

// checkClock checks that the clock is synchronized and does not jump.
func (hc *hostChecker) checkClock() Result {
	c, err := hc.opts.System.Clock()
	service := hc.timeService()
	switch {
	case err != nil:
		return skip("cannot read the clock's status: %s", err)
	case c.Step.Abs() > maxClockStep:
		return warn("the clock stepped by %s within %s: timestamps jump with it",
			c.Step.Round(time.Millisecond), c.SamplePeriod.Round(time.Millisecond)).withFix("timedatectl timesync-status || chronyc tracking")
	case !c.Synced && service != "":
		return warn("%s is running, but the clock is not synchronized yet (it may be off by %s)",
			service, c.MaxError.Round(time.Millisecond)).withFix("timedatectl timesync-status || chronyc tracking")
	case !c.Synced:
		return warn("the clock is not synchronized: timestamps drift from those of other machines").
			withFix("sudo timedatectl set-ntp true || " + hc.installCommand("chrony", "chrony"))
	case c.MaxError > time.Second:
		return warn("the clock is synchronized, but may be off by %s",
			c.MaxError.Round(time.Millisecond)).withFix("timedatectl timesync-status || chronyc tracking")
	}
	return ok("the clock is synchronized to within %s", c.MaxError.Round(time.Microsecond))
}

// timeService returns the name of the running NTP or PTP daemon, or "".
func (hc *hostChecker) timeService() string {
	for _, dir := range hc.glob("proc/[0-9]*") {
		switch name := hc.processName(dir); name {
		case "chronyd", "ntpd", "systemd-timesyncd", "openntpd", "ntpsec", "ptp4l", "phc2sys":
			return name
		}
	}
	return ""
}

// minOpenFiles allows for a thousand streaming clients and the logs of as many tasks.
const minOpenFiles = 4096

// checkFileLimit checks the hard limit on open files, because Go raises the soft limit to it.
func (hc *hostChecker) checkFileLimit() Result {
	for line := range strings.Lines(hc.readFile("proc/self/limits")) {
		rest, found := strings.CutPrefix(line, "Max open files")
		f := strings.Fields(rest) // the soft limit, the hard limit and the unit
		if !found || len(f) < 2 {
			continue
		}
		if n, err := strconv.Atoi(f[1]); err == nil && n < minOpenFiles {
			return warn("the open file limit is %d, and a busy server needs %d", n, minOpenFiles).
				withFix("ulimit -Hn 65536    # in a shell; the systemd unit has LimitNOFILE")
		}
		return ok("the open file limit is %s", f[1])
	}
	return skip("the open file limit is unknown")
}
