package access

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func (a *app) openCmd() *cobra.Command {
	return &cobra.Command{
		Use:   "open",
		Short: "Open the web UI in your browser, signed in",
		Args:  cobra.NoArgs,
		Long: `Opens the web UI, signed in as you, with a single-use link that is valid for five minutes. Without a
browser, prints the link.`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			s, err := api.OpenSession(ctx)
			if err != nil {
				return err
			}
			if !api.Here() { // Behind a proxy, the server does not know the address that reaches it.
				s.URL = api.Server()
			}
			link := s.URL + "/#in=" + s.Token
			if cmdenv.IsTerminal(a.Out) && openBrowser(link) == nil {
				fmt.Fprintf(a.Out, "opening %s in your browser\n", s.URL)
				return nil
			}
			return a.Print(map[string]any{"url": link, "expires": s.Expires}, func(w io.Writer, _ bool) {
				fmt.Fprintln(w, link)
				if u, err := url.Parse(s.URL); err == nil && u.Hostname() == "127.0.0.1" {
					host, _ := os.Hostname() // On error, the hint shows a placeholder.
					a.PrintErrf("Single use, valid until %s. From another machine, first run: ssh -L %s:%s %s\n",
						s.Expires.Local().Format("15:04"), u.Port(), u.Host, cmp.Or(host, "HOST"))
				}
			})
		}),
	}
}

// openBrowser opens a link in a browser. It passes the link in a private file, because other users can read a command
// line and could use the link first.
func openBrowser(link string) error {
	program := "xdg-open"
	if runtime.GOOS == "darwin" {
		program = "open"
	} else if os.Getenv("DISPLAY") == "" && os.Getenv("WAYLAND_DISPLAY") == "" {
		return fmt.Errorf("no display")
	}
	f, err := os.CreateTemp(os.Getenv("XDG_RUNTIME_DIR"), "gpupool-*.html") // mode 0600
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(f, `<!doctype html><meta name="referrer" content="no-referrer"><meta http-equiv="refresh" content="0; url=%s">`, link)
	if err := cmp.Or(err, f.Close()); err != nil {
		return err
	}
	return exec.Command(program, f.Name()).Run() //nolint:noctx,gosec // It returns at once, and both words are ours.
}
