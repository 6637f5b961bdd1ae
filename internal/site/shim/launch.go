package shim

import (
	"cmp"
	"os/exec"
	"slices"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// launchProcess starts the program; on failure code is what a shell would exit with.
func (s *shim) launchProcess(std *streams) (code int, err error) {
	spec := s.launch.Spec
	// Only here, so that what is secret is nowhere but in the program's environment.
	shell, err := s.launch.Secrets.Shell(spec.Tenant, spec.Shell)
	if err != nil {
		return exitNotExecutable, err
	}
	values, err := s.launch.Secrets.Env(spec.Tenant, spec.Secrets)
	if err != nil {
		return exitNotExecutable, err
	}
	dir := cmp.Or(spec.Dir, shell.Dir)
	e := entry{Command: spec.Command, Dir: dir, Dirs: s.launch.Dirs, User: s.launch.User, Umask: shell.Umask, Limits: shell.Limits, Typed: shell.Limits != nil}
	if dir == "" {
		e.Dirs = nil
		if e.Dir, err = s.prepareWorkDir(shell.Upload); err != nil {
			return exitNotExecutable, err
		}
	}
	e.Fence = s.setUpFence()
	e.NoSysAdmin = e.Fence != nil && slices.ContainsFunc(spec.GPUs, func(g driver.Device) bool { return g.MIG })
	e.Cores, e.OOMScoreAdj = s.launch.Cores, s.launch.OOMScoreAdj
	inherited, err := s.withRuntimeDir(protocol.InheritedEnv(shell, s.launch.User, e.Dir))
	if err != nil {
		return exitNotExecutable, err
	}
	e.Env = protocol.ProgramEnv(spec, inherited, append(values, deviceEnv(s.launch, e.Fence != nil)...), protocol.DirVariable+"="+string(s.dir))
	s.env, s.entry = e.Env, e
	e.Batch = protocol.BatchSetupOf(spec)
	cmd := &exec.Cmd{SysProcAttr: sysProcAttr(s.cgroup)}
	std.attach(cmd)
	if !e.launchDirectly(cmd) {
		if code, err := e.launchViaEnter(cmd); err != nil {
			return code, err
		}
	}
	s.pid = cmd.Process.Pid // reaped by watch, not by cmd
	return 0, nil
}
