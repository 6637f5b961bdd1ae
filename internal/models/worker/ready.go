package worker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// permanentError is a failure that the model's definition causes, so that another start would fail too.
type permanentError struct{ error }

var errPortTaken = errors.New("the engine itself must listen there")

func (p *process) address() string { return "127.0.0.1:" + strconv.Itoa(p.port) }

// ownsPort reports whether one of the engine's processes listens on its port, and caches that socket in p.listener.
func (p *process) ownsPort() bool {
	if proc.Stat(os.Getpid()) == nil { // without /proc there is no way to tell
		return true
	}
	for _, l := range proc.Listening(p.pids()) {
		if l.Port == p.port {
			p.listener.Store(&l)
			return true
		}
	}
	return false
}

// checkListener returns an error unless the listener on the engine's port can be trusted with the API key and prompts.
// Besides the engine itself, that may be a daemon running as root or as the engine's user, who could read both anyway.
func (p *process) checkListener() error {
	if l := p.listener.Load(); l != nil && l.IsHeldBy(proc.WithDescendants([]int{p.cmd.Process.Pid})) {
		return nil
	}
	owners := proc.PortOwners(p.port) // UIDs
	// ownsPort reads the process table, so skip it while nothing listens, which is most of a start. Without /proc
	// (Stat returns nil), an empty list of owners proves nothing.
	mayListen := len(owners) > 0 || proc.Stat(os.Getpid()) == nil
	// An engine in a container is not checked, because its processes are not the worker's descendants.
	if p.container != nil || mayListen && p.ownsPort() {
		return nil
	}
	// A known engine holds its port itself, so no daemon is accepted for it.
	if len(owners) == 0 || p.kind.IsKnown() {
		return fmt.Errorf("it does not listen on port %d ($PORT)", p.port)
	}
	for _, uid := range owners {
		if uid != 0 && uid != os.Geteuid() && (p.user == nil || uid != int(p.user.UID)) {
			return fmt.Errorf("a process of another user (UID %d) holds port %d ($PORT): %w", uid, p.port, errPortTaken)
		}
	}
	return nil
}

func (p *process) checkHealth(ctx context.Context, timeout time.Duration) error {
	if err := p.checkListener(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if p.healthPath != "none" {
		_, err := p.client.Get(ctx, p.healthPath)
		return err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", p.address())
	if err != nil {
		return err
	}
	return conn.Close()
}

// ping asks a ready engine for a sign of life, by its quickest way. Each swap waits for that.
func (p *process) ping(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if p.kind.PingPath != "" && p.checkListener() == nil {
		if _, err := p.client.Get(ctx, p.kind.PingPath); err == nil || ctx.Err() != nil { // An old release may lack the path.
			return err
		}
	}
	return p.checkHealth(ctx, timeout)
}

// awaitReady waits until the engine is healthy, checks that it requires its key, and asks what it can do.
func (p *process) awaitReady(ctx context.Context, misconfigTimeout time.Duration) (abilities engine.Abilities, err error) {
	err = p.awaitHealthy(ctx, misconfigTimeout)
	if err == nil && !p.ownsPort() {
		// A container or a daemon holds the port. The server connects only to ports of the worker's own processes.
		err = p.startRelay()
		p.findContainerPID()
	}
	if err == nil {
		err = p.checkRequiresKey(ctx)
	}
	if err == nil && p.kind.Configure != nil {
		err = p.kind.Configure(ctx, p.client, p.command)
	}
	if err != nil || p.kind.Inspect == nil {
		return abilities, err
	}
	abilities = p.kind.Inspect(ctx, p.client, p.command)
	abilities.Preempts = p.kind.Preempts(ctx, p.client, p.command)
	return abilities, ctx.Err()
}

// awaitHealthy polls the engine until it is healthy. It gives up early if the engine has looked misconfigured at every
// check for misconfigTimeout.
func (p *process) awaitHealthy(ctx context.Context, misconfigTimeout time.Duration) error {
	var healthErr error
	misconfigCount, lastCheck := 0, time.Now()
	err := engine.Poll(ctx, func() (bool, error) {
		err := p.checkHealth(ctx, probeTimeout)
		// Keep the last real failure for the message, rather than the error of a check that the timeout cut short.
		if ctx.Err() == nil || healthErr == nil {
			healthErr = err
		}
		if err == nil || errors.Is(err, errPortTaken) {
			return true, err
		}
		// Look for a misconfiguration every half timeout, so that three findings in a row span the whole timeout.
		if time.Since(lastCheck) < misconfigTimeout/2 {
			return false, nil
		}
		lastCheck = time.Now()
		p.findContainerPID() // Its processes show whether the start makes progress.
		misconfigCount++
		if misconfig := p.detectMisconfiguration(ctx, err); misconfig == nil {
			misconfigCount = 0
		} else if misconfigCount > 2 {
			return true, permanentError{misconfig}
		}
		return false, nil
	})
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("the engine was not ready in time (--start-timeout): %w; %s", healthErr, p.output.summary())
	}
	return err
}

// detectMisconfiguration recognises an engine that is up but will never pass its health check.
func (p *process) detectMisconfiguration(ctx context.Context, healthErr error) error {
	if status, ok := errors.AsType[*engine.StatusError](healthErr); ok && status.Status == http.StatusNotFound {
		return fmt.Errorf("the engine listens, but its health path %s returns status 404: give --health PATH, or --health none",
			p.healthPath)
	}
	// Look for an engine that answers on the wrong port, unless gpupool or its command gives it the port.
	if p.kind.IsKnown() || slices.ContainsFunc(p.command.Args, func(arg string) bool { return strings.Contains(arg, "PORT") }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for _, l := range proc.Listening(p.pids()) {
		other := engine.Client{BaseURL: "http://" + net.JoinHostPort(l.IP.String(), strconv.Itoa(l.Port))}
		if _, err := other.Get(ctx, p.healthPath); err == nil && l.Port != p.port {
			return fmt.Errorf("the engine listens on port %d, and must listen on $PORT: put '$PORT' in its command", l.Port)
		}
	}
	return nil
}

func (p *process) checkRequiresKey(ctx context.Context) error {
	path := p.command.AuthCheckPath
	if path == "" {
		return nil
	}
	_, err := (&engine.Client{BaseURL: p.client.BaseURL}).Get(ctx, path)
	if refusal, ok := errors.AsType[*engine.StatusError](err); ok &&
		(refusal.Status == http.StatusUnauthorized || refusal.Status == http.StatusForbidden) {
		return nil
	}
	return fmt.Errorf("the engine may be open to every user of the host: expected status 401 for %s without its key, got: %w",
		path, cmp.Or(err, errors.New("status 200")))
}
