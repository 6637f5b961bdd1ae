package doctor

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// probeRunner is a cluster of one node, which runs a probe pod's script on this machine after calling prepare.
type probeRunner struct {
	prepare func()
	message []byte
	deleted bool
}

func (*probeRunner) Where() string { return "here" }

func (p *probeRunner) Request(ctx context.Context, method, path string, body, answer any) (code int, err error) {
	reply := fmt.Sprintf(`{"status": {"phase": "Succeeded", "containerStatuses": [{"state": {"terminated": {"message": %q}}}]}}`, p.message)
	switch {
	case path == "/api/v1/nodes":
		reply = `{"items": [{"metadata": {"name": "127.0.0.1"}}]}`
	case method == http.MethodDelete:
		p.deleted = true
		return http.StatusOK, nil
	case method == http.MethodPost:
		var pod struct {
			Spec struct{ Containers []struct{ Command []string } }
		}
		text, _ := json.Marshal(body)
		// The kubelet turns $$ into $ (k8s.io/api/core/v1, Container.Command).
		if err := json.Unmarshal([]byte(strings.ReplaceAll(string(text), "$$", "$")), &pod); err != nil {
			return 0, err
		}
		command := pod.Spec.Containers[0].Command
		command[2] = strings.NewReplacer("chroot /node ", "", ">/dev/termination-log", "").Replace(command[2])
		p.prepare()
		if p.message, err = exec.CommandContext(ctx, command[0], command[1:]...).Output(); err != nil {
			return 0, err
		}
		reply = `{"metadata": {"name": "probe"}, "status": {"phase": "Pending"}}`
	}
	return http.StatusOK, json.Unmarshal([]byte(reply), answer)
}

func TestHomesAreCompared(t *testing.T) {
	binary := filepath.Join(t.TempDir(), "gpupool")
	install := func(version string) {
		if err := os.WriteFile(binary, []byte(version), 0o600); err != nil {
			t.Error(err)
		}
	}
	for onNode, want := range map[string]string{"new": "the same users, homes and " + binary, "old": "1 difference between this machine and the nodes: binary " + binary} {
		install("new")
		node := &probeRunner{prepare: func() { install(onNode) }}
		r := ExamineHomes(t.Context(), node, SharedHome{Binary: binary, Listen: "127.0.0.1:8470"}, Report{})
		if !strings.Contains(r.Results[0].Text, want) || (r.Failed > 0) != (onNode == "old") || !node.deleted {
			t.Errorf("with the %s binary on the node: %+v; probe deleted: %v", onNode, r.Results[0], node.deleted)
		}
		if r.Results[1].Level != Warn {
			t.Errorf("a loopback address gives %+v", r.Results[1])
		}
	}
}
