package wrapper

import (
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// TestScript runs the script in a real shell, with the server's lines as its input.
func TestScript(t *testing.T) {
	peers := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")}
	const handshake = LineAttached + "\n" + LineStarting + "\n"
	for name, c := range map[string]struct {
		hosts                 []string
		input, variable, want string
	}{
		"single pod":            {nil, "\n" + StartCommands(nil) + "\n", "a.b", handshake + "1\n"},
		"single pod, no server": {nil, "", "a.b", LineStarting + "\n1\n"},
		"gang":                  {[]string{"a", "b"}, "\n" + StartCommands(peers) + "\n", "MASTER_ADDR", handshake + "192.0.2.1\n"},
		"gang, no server":       {[]string{"a", "b"}, "", "a.b", NotePrefix + "lost the server before the start\n"},
	} {
		p := kubetest.MakePod("p").Pod
		container := &p.Spec.Containers[0]
		container.Command = []string{"printenv", c.variable}
		container.Env = []corev1.EnvVar{{Name: "a.b", Value: "1"}}
		var spec runner.Spec
		spec.Gang.Hosts = c.hosts
		Wrap(p, spec)
		unittest.Equal(t, name+": peers", PeersNeeded(p), len(c.hosts))

		args := slices.Concat(container.Command, container.Args)
		args[2] = strings.ReplaceAll(args[2], "$$", "$") // The kubelet undoes the escaping.
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
		cmd.Stdin = strings.NewReader(c.input)
		if out, err := cmd.CombinedOutput(); string(out) != c.want {
			t.Errorf("%s: got %q, %v; want %q", name, out, err, c.want)
		}
	}
}

func TestLacksShell(t *testing.T) {
	p := kubetest.MakePod("p").Annotation(Annotation, "0")
	unittest.Equal(t, "another error", LacksShell(p.Waiting("CreateContainerError", "no space").Pod), false)
	unittest.Equal(t, "CRI-O", LacksShell(p.Waiting("CreateContainerError", "/bin/sh not found").Pod), true)
	*p.Exited(128).Pod.Status.ContainerStatuses[0].State.Terminated = corev1.ContainerStateTerminated{Reason: "StartError", Message: "stat /bin/sh"}
	unittest.Equal(t, "containerd", LacksShell(p.Pod), true)
}
