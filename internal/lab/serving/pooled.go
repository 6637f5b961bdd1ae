package serving

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// pooled is a gpupool server on fake GPUs, with the models behind its endpoint.
type pooled struct {
	dir string
	cmd *exec.Cmd
	api *client.Client
	url string
	key string
	log *os.File
}

func startPooled(ctx context.Context, l *Live) (p *pooled, err error) {
	dir, err := os.MkdirTemp("", "gpupool-live-")
	if err != nil {
		return nil, err
	}
	p = &pooled{dir: dir}
	defer func() {
		if err != nil {
			p.close() //nolint:errcheck // the first error says more
		}
	}()
	if p.log, err = os.Create(filepath.Join(dir, "log")); err != nil {
		return p, err
	}
	data := filepath.Join(dir, "data")
	p.cmd = exec.Command(l.Program, "serve", "--fake", fmt.Sprintf("%dxH100-80GB", l.GPUs), "--data", data, "--listen", "127.0.0.1:0") //nolint:noctx // close stops it
	p.cmd.Stdout, p.cmd.Stderr = p.log, p.log
	if err := p.cmd.Start(); err != nil {
		return p, err
	}
	for late := time.Now().Add(startTimeout); ; time.Sleep(20 * time.Millisecond) {
		s, err := datadir.Find(data)
		if err == nil && s.Runs {
			p.url = s.URL
			break
		}
		if time.Now().After(late) || ctx.Err() != nil {
			log, _ := os.ReadFile(p.log.Name())
			return p, fmt.Errorf("gpupool serve did not start: %w\n%s", err, log)
		}
	}
	token, err := os.ReadFile(filepath.Join(data, datadir.AdminToken))
	if err != nil {
		return p, err
	}
	p.key = strings.TrimSpace(string(token))
	if p.api, err = client.New(p.url, p.key); err != nil {
		return p, err
	}
	command := append([]string{l.Server, "-m", l.Model, "--port", "$PORT"}, engineFlags()...)
	for i := range l.Models {
		// A whole GPU each, so that as many models are awake as in the router.
		s := apitype.ModelSpec{Name: modelName(i), Engine: "llama.cpp", GPUs: "1", Command: command, Parallel: parallel}
		if _, err := p.api.PutModel(ctx, s); err != nil {
			return p, err
		}
	}
	return p, nil
}

// switches counts the starts and wakes in the workers' reports.
func (p *pooled) switches(ctx context.Context) (n int, err error) {
	for t, err := range p.api.Tasks(ctx, client.TaskQuery{Name: "models", States: []string{"running", "succeeded", "failed", "cancelled"}}) {
		if err != nil {
			return n, err
		}
		out, err := p.api.Logs(ctx, t.ID, client.LogQuery{})
		if err != nil {
			return n, err
		}
		waking := map[string]bool{}
		lines := bufio.NewScanner(out)
		for lines.Buffer(nil, 1<<20); lines.Scan(); {
			r, ok := protocol.ParseReport(lines.Bytes())
			if !ok {
				continue
			}
			for _, s := range r.Engines {
				now := s.Changes == schedule.Awake
				if now && !waking[s.Model] {
					n++
				}
				waking[s.Model] = now
			}
		}
		if err := errors.Join(lines.Err(), out.Close()); err != nil {
			return n, err
		}
	}
	return n, nil
}

func (p *pooled) endpoint() (url, key string) { return p.url, p.key }

// close stops the engines, which would outlive the server, and then the server.
func (p *pooled) close() error {
	defer os.RemoveAll(p.dir) //nolint:errcheck // a temporary directory
	if p.cmd == nil || p.cmd.Process == nil {
		return nil
	}
	err := p.removeModels()
	p.cmd.Process.Signal(syscall.SIGTERM) //nolint:errcheck // it may have exited
	p.cmd.Wait()                          //nolint:errcheck // it was signalled
	return err
}

// removeModels removes every model and waits until all workers have exited.
func (p *pooled) removeModels() error {
	if p.api == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	all, err := p.api.Models(ctx)
	if err != nil {
		return err
	}
	for _, m := range all {
		if err := p.api.DeleteModel(ctx, m.ID); err != nil {
			return err
		}
	}
	for left := true; left; {
		left = false
		for t, err := range p.api.Tasks(ctx, client.TaskQuery{States: []string{"active"}}) {
			if err != nil {
				return fmt.Errorf("engines may be left: %w", err)
			}
			left = true
			if _, err := p.api.WaitTask(ctx, t.ID, time.Second); err != nil {
				return fmt.Errorf("engines may be left: %w", err)
			}
		}
	}
	return nil
}
