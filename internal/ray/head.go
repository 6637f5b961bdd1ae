package ray

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// head is the head of a cluster: one that was started here, or one that was there already.
type head struct {
	address string
	process *process // nil = it was there
	folder  *folder
}

const (
	addressFile = "ray_current_cluster" // in the folder of a head; Ray writes it
	saidFile    = "said"                // likewise, by ray start
	environFile = "env"                 // likewise, once it is up: for the user's shells
)

// Environment is the file that a shell of the user reads to use a cluster; "" = it is not up. The id is
// a label, which anyone may have written: only what is in the user's own folder is theirs.
func Environment(id string) string {
	path := filepath.Join(parent(), id, environFile)
	info, err := os.Lstat(parent())
	if err != nil || owner(info) != os.Getuid() || filepath.Dir(filepath.Dir(path)) != parent() {
		return ""
	}
	if _, err := os.Stat(path); err != nil {
		return ""
	}
	return path
}

// startHead starts a head without GPUs, whose folder has the cluster's id as its name. Whoever knows the
// cluster's token may run programs as this user, so each has its own.
func startHead(ctx context.Context, id string, signals <-chan os.Signal) (h head, err error) {
	if h.folder, err = newFolder(id); err != nil {
		return head{}, err
	}
	h.folder.started()
	defer func() {
		if err != nil {
			h.end()
		}
	}()
	token := rand.Text()
	said, err := os.Create(filepath.Join(h.folder.path, saidFile))
	if err != nil {
		return h, err
	}
	defer said.Close()
	args := []string{"start", "--head", "--block", "--no-monitor", "--port=0", "--num-gpus=0", "--temp-dir=" + h.folder.path, "--dashboard-agent-listen-port=0"}
	ports := []string{"--dashboard-port"} // others have heads on this machine too
	if hasClient() {
		ports = append(ports, "--ray-client-server-port")
	}
	for _, flag := range ports {
		port, err := freePort(ctx)
		if err != nil {
			return h, err
		}
		args = append(args, fmt.Sprintf("%s=%d", flag, port))
	}
	for name, value := range map[string]string{"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": token} { // order: each by itself
		if err := os.Setenv(name, value); err != nil {
			return h, err
		}
	}
	if h.process, err = begin(said, args, "RAY_enable_autoscaler_v2=1",
		"RAY_prestart_worker_first_driver=0"); err != nil { // else it starts a Python for each core, needed or not
		return h, err
	}
	if err := h.ready(ctx, signals, token); err != nil {
		return h, err
	}
	text := fmt.Sprintf("export RAY_ADDRESS=%s RAY_AUTH_MODE=token RAY_AUTH_TOKEN=%s %s=%s\n", h.address, token, trainPatience, trainWaits)
	return h, os.WriteFile(filepath.Join(h.folder.path, environFile), []byte(text), 0o600)
}

// errTold is why a head never came up when the user did not want it any more.
var errTold = errors.New("stopped before Ray was ready")

// ready waits until the head takes work.
func (h *head) ready(ctx context.Context, signals <-chan os.Signal, token string) error {
	late := time.After(startTimeout)
	for {
		select {
		case err := <-h.process.ended:
			return h.lost(err)
		case sig := <-signals:
			return fmt.Errorf("%w, by %s", errTold, sig)
		case <-late:
			return h.lost(fmt.Errorf("not ready after %s", startTimeout))
		case <-time.After(100 * time.Millisecond):
		}
		b, err := os.ReadFile(filepath.Join(h.folder.path, addressFile))
		if h.address = strings.TrimSpace(string(b)); err != nil || h.address == "" {
			continue
		}
		if s, err := newGCS(h.address, token).state(ctx); err == nil && len(s.nodes) > 0 {
			return nil
		}
	}
}

// ended is told when a head that was started here has ended.
func (h head) ended() <-chan error {
	if h.process == nil {
		return nil
	}
	return h.process.ended
}

// lost is the error of a head that ended by itself, with what it said last.
func (h head) lost(why error) error {
	b, _ := os.ReadFile(filepath.Join(h.folder.path, saidFile))
	why = cmp.Or(why, errors.New("it ended"))
	return fmt.Errorf("the Ray head failed: %w\n%s", why, strings.TrimSpace(string(b[max(0, len(b)-2000):])))
}

// end ends a head that was started here, at once: nothing of it is kept.
func (h head) end() {
	if h.process != nil {
		syscall.Kill(-h.process.cmd.Process.Pid, syscall.SIGKILL) //nolint:errcheck // gone already, then
		<-h.process.ended                                         //nolint:errcheck // it was killed
	}
	if h.folder != nil {
		h.folder.remove()
	}
}

func freePort(ctx context.Context) (int, error) {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", ":0")
	if err != nil {
		return 0, err
	}
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port, nil //nolint:forcetypeassert // it listens on TCP
}
