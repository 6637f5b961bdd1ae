package task

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// scrollback is how much of a terminal's earlier output attach replays.
const scrollback = 16 << 10 // bytes

func (a *app) attachCmd() *cobra.Command {
	return &cobra.Command{
		Use: "attach TASK", Short: "Attach to a running task's output and terminal",
		Long: `Streams a task's output, and connects your terminal if the task has one (run -it). Ctrl-p Ctrl-q
detaches and leaves the task running.`,
		Args: cobra.ExactArgs(1),
		RunE: a.OnTask(a.attach),
	}
}

func (a *app) attach(ctx context.Context, api *client.Client, id uint64) error {
	t, err := api.Task(ctx, id)
	if err == nil && t.State == "parked" {
		a.PrintErrf("task %d is parked: waking it\n", id)
		t, err = api.Act(ctx, id, "wake")
	}
	if err != nil {
		return err
	}
	f := followOptions{}
	hasTTY := t.OnTerminal
	ended := t.Terminal() // This means a terminal state, and has nothing to do with a TTY.
	if hasTTY && !ended {
		if !cmdenv.IsTerminal(a.In) {
			return fmt.Errorf("task %d has a terminal, but standard input is not one: use gpupool logs -f %d to see its output", id, id)
		}
		f = followOptions{input: true, terminal: true, replayBytes: scrollback}
	}
	detached, err := a.follow(ctx, api, id, f)
	if detached || errors.Is(err, context.Canceled) {
		a.PrintErrf("\ndetached from task %d\n", id)
		if detached {
			return nil
		}
		return cmdenv.Exit(128 + int(syscall.SIGINT)) // A script must not take this for success.
	}
	merged := errors.Is(err, errMerged)
	if merged {
		a.PrintErrf("gpupool: %s\n", err)
	}
	if err == nil || merged {
		t, err = a.awaitEnd(ctx, api, t)
	}
	if cmdenv.APIError(err).Code == client.CodeUnauthorized {
		a.PrintErrf("task %d was not cancelled; to reattach: gpupool attach %[1]d\n", id)
	}
	if err != nil {
		return err
	}
	if merged && t.State == "succeeded" {
		return corruptOutput(id)
	}
	return a.exitWith(t, 0) // 0: no signal was forwarded
}

func (a *app) execCmd() *cobra.Command {
	var streams StreamFlags
	var member int
	c := &cobra.Command{
		Use: "exec [flags] TASK COMMAND [ARG...]", Short: "Run a command inside a running task, with its GPUs",
		Long: `Runs a command alongside a task: as the same user, in the same directory or container, with the same
GPUs and environment. The command ends when the task ends or you disconnect.`,
		Example: `  gpupool exec 7 nvidia-smi
  gpupool exec -it 7 bash`,
		Args: cobra.MinimumNArgs(2),
		RunE: func(c *cobra.Command, args []string) error {
			size, err := streams.size(a)
			if err != nil {
				return err
			}
			command := args[1:]
			if len(command) > 1 && command[0] == "--" { // as kubectl and docker users write it
				command = command[1:]
			}
			return a.OnTask(func(ctx context.Context, api *client.Client, id uint64) error {
				if cmdenv.IsTerminal(a.Err) {
					a.noteParked(ctx, api, id)
					defer watchNotices(ctx, api, id, crlfWriter{a.Err}, false /* onTerminal */)()
				}
				return a.exec(ctx, api, id, member, apitype.Exec{Command: command, Size: size}, streams.hasInput(a))
			})(c, args[:1])
		},
	}
	streams.Register(c)
	c.Flags().IntVarP(&member, "member", "m", 0, "index of the gang member")
	c.Flags().SetInterspersed(false) // Flags after the task are the command's.
	return c
}

// noteParked prints a notice if the task is parked (suspended), because waking it delays the command. Errors are left
// to the exec request that follows.
func (a *app) noteParked(ctx context.Context, api *client.Client, id uint64) {
	if t, err := api.Task(ctx, id); err == nil && t.State == "parked" {
		a.PrintErrf("task %d is parked: waking it\n", id)
	}
}

func (a *app) exec(ctx context.Context, api *client.Client, id uint64, member int, x apitype.Exec, input bool) error {
	s := client.Streams{Out: a.Out, Err: a.Err}
	if input {
		s.In = a.In
	}
	if x.Size != nil { // A window size is set only if the command gets a terminal.
		x.Env = terminalEnv()
		const redraw = false                               // Only a program that is reattached has to repaint its screen.
		restore, err := a.forwardTerminal(&s, redraw, nil) // An exec session cannot be detached.
		if err != nil {
			return err
		}
		defer restore()
	}
	exit, err := api.Exec(ctx, id, member, x, s)
	return cmdenv.ExitWith(exit.Code, err)
}

func (a *app) forwardCmd() *cobra.Command {
	var member int
	c := &cobra.Command{
		Use: "forward TASK [LOCAL:]PORT", Short: "Forward a local port to a task",
		Example: `  gpupool forward 7 8888         localhost:8888 to port 8888 of task 7
  gpupool forward 7 9000:8888    localhost:9000 to port 8888 of task 7`,
		Args: cobra.ExactArgs(2),
		RunE: func(c *cobra.Command, args []string) error {
			localPort, remotePort, both := strings.Cut(args[1], ":")
			if !both {
				remotePort = localPort
			}
			local, localErr := strconv.ParseUint(localPort, 10, 16)
			port, remoteErr := strconv.ParseUint(remotePort, 10, 16)
			if localErr != nil || remoteErr != nil || port == 0 {
				return cmdenv.Usagef("invalid port %q: expected PORT such as 8888, or LOCAL:PORT such as 9000:8888", args[1])
			}
			return a.OnTask(func(ctx context.Context, api *client.Client, id uint64) error {
				l, err := new(net.ListenConfig).Listen(ctx, "tcp", fmt.Sprintf("127.0.0.1:%d", local))
				// If the server is on this machine (Here), the task itself may hold the port.
				if errors.Is(err, syscall.EADDRINUSE) && api.Here() && local == port {
					return fmt.Errorf("port %d is already in use on this machine: if task %d runs here, it is at http://127.0.0.1:%d",
						port, id, port)
				}
				if err != nil {
					return fmt.Errorf("cannot listen on port %d: %w; choose another local port, such as 9000:%d", local, err, port)
				}
				a.PrintErrf("http://%s forwards to port %d of task %d; Ctrl-C stops\n", l.Addr(), port, id)
				forward(ctx, api, a.Err, l, id, member, int(port))
				return nil
			})(c, args[:1])
		},
	}
	c.Flags().IntVarP(&member, "member", "m", 0, "index of the gang member")
	return c
}

// forward passes connections on to a port of a task until ctx ends.
func forward(ctx context.Context, api *client.Client, notices io.Writer, l net.Listener, id uint64, member, port int) {
	stop := context.AfterFunc(ctx, func() { l.Close() }) //nolint:errcheck // then Accept returns
	defer stop()
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			err := api.Forward(ctx, id, member, port, c)
			if refused, ok := errors.AsType[*client.Error](err); ok && ctx.Err() == nil {
				fmt.Fprintf(notices, "gpupool: %s\n", cmdenv.Message(refused))
			}
		}()
	}
}

// needsPortForwarding reports whether a task is known to have a different localhost than this process: the server is
// remote, or the task has a container network. Otherwise forwarding is unnecessary, and listening here could take the
// port away from the task.
func needsPortForwarding(api *client.Client, spec apitype.TaskSpec) bool {
	serverURL, err := url.Parse(api.Server())
	local := api.Here() || err != nil || serverURL.Hostname() == "localhost" || net.ParseIP(serverURL.Hostname()).IsLoopback()
	return !local || spec.Image != "" && spec.Network != "host"
}

// autoForwarder passes a task's output on, and forwards each local port that it mentions: a notebook prints
// http://localhost:8888, but may run on another machine.
type autoForwarder struct {
	notices io.Writer       // for gpupool's own messages
	ctx     context.Context // Write has no context parameter.
	api     *client.Client
	id      uint64
	to      io.Writer
	tail    []byte          // the end of the previous write, because an address may be split across two
	seen    map[string]bool // ports
}

var localAddress = lazyregexp.New(`https?://(?:localhost|127\.0\.0\.1|0\.0\.0\.0):(\d{2,5})\b`)

func (f *autoForwarder) Write(b []byte) (int, error) {
	text := slices.Concat(f.tail, b)
	for _, m := range localAddress().FindAllSubmatch(text, -1) {
		if port := string(m[1]); !f.seen[port] {
			f.seen[port] = true
			f.open(port)
		}
	}
	f.tail = append([]byte(nil), text[max(0, len(text)-64):]...) // 64 bytes hold any match of localAddress.
	return f.to.Write(b)
}

func (f *autoForwarder) open(port string) {
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || n < 1024 { // Only root may listen on these ports.
		return
	}
	l, err := new(net.ListenConfig).Listen(f.ctx, "tcp", "127.0.0.1:"+port)
	if err != nil {
		fmt.Fprintf(f.notices, "gpupool: cannot listen on port %s: %s; use another local port: gpupool forward %d 9000:%s\n",
			port, err, f.id, port)
		return
	}
	fmt.Fprintf(f.notices, "gpupool: forwarding http://localhost:%s to the task\n", port)
	go forward(f.ctx, f.api, f.notices, l, f.id, 0, int(n))
}
