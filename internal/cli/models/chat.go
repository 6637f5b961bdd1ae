package models

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
)

// maxPipedBytes bounds standard input. The server refuses a larger request anyway.
const maxPipedBytes = 64 << 20

func (a *app) modelChat() *cobra.Command {
	return &cobra.Command{
		Use:   "chat NAME [PROMPT]",
		Short: "Ask a model, or hold a conversation with it",
		Args:  cobra.MinimumNArgs(1),
		Long: `Streams a model's answer, with your own permissions and no key. Piped input is added to the prompt.

With neither, it holds a conversation. Ctrl-C stops an answer, /clear forgets the conversation so
far, and Ctrl-D or /bye ends it. Progress and a model's reasoning go to standard error.`,
		Example: `  gpupool models chat qwen
  gpupool models chat qwen "Why is the sky blue?"
  git diff | gpupool models chat coder "Review this change."`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			if err := checkChats(ctx, api, args[0]); err != nil {
				return err
			}
			c := &chat{app: a, api: api, model: args[0]}
			prompt := strings.Join(args[1:], " ")
			if terminal := cmdenv.Terminal(a.In); terminal != nil && prompt == "" {
				return c.converse(ctx, terminal)
			} else if terminal == nil && a.In != nil {
				piped, err := io.ReadAll(io.LimitReader(a.In, maxPipedBytes))
				if err != nil {
					return fmt.Errorf("cannot read standard input: %w", err)
				}
				prompt += "\n\n" + string(piped)
			}
			if prompt = strings.TrimSpace(prompt); prompt == "" {
				return cmdenv.Usagef("expected a prompt, as an argument or on standard input; a conversation needs a terminal (ssh -t)")
			}
			return c.ask(ctx, prompt)
		}),
	}
}

// checkChats refuses a model that is unknown or of another kind, and names those that can chat.
func checkChats(ctx context.Context, api *client.Client, name string) error {
	m, err := api.Model(ctx, name)
	problem := fmt.Sprintf("there is no model %q", name)
	switch {
	case err == nil && m.MayChat():
		return nil
	case err == nil:
		problem = fmt.Sprintf("model %s is for %s, and cannot chat", m.ID, m.Kind)
	case !cmdenv.IsNotFound(err):
		return err
	}
	all, _ := api.Models(ctx) // They are only a hint.
	var names []string
	for _, m := range all {
		if m.MayChat() && !m.Unlisted {
			names = append(names, m.ID)
		}
	}
	if names == nil {
		return fmt.Errorf("%s: add a chat model with gpupool models add", problem)
	}
	return fmt.Errorf("%s: choose among %s", problem, format.AbbreviateNames(names))
}

type chatMessage struct {
	Role    string `json:"role"`
	Content string `json:"content"`
}

// chat is a conversation with one model.
type chat struct {
	*app
	api      *client.Client
	model    string
	messages []chatMessage

	isSelector bool // set by reportWait
}

// converse answers lines from a terminal until they end. An error ends only its own answer.
func (c *chat) converse(ctx context.Context, terminal *os.File) error {
	ctx, stop := signal.NotifyContext(context.WithoutCancel(ctx), syscall.SIGTERM) // Ctrl-C would end the caller's context for good.
	defer stop()
	c.PrintErrln("Ctrl-C stops an answer, /clear starts afresh, and Ctrl-D ends the chat.")
	editor := newLineEditor(terminal, c.Err)
	for {
		prompt, err := editor.read(ctx)
		switch prompt = strings.TrimSpace(prompt); {
		case errors.Is(err, io.EOF), prompt == "/bye":
			return nil
		case err != nil:
			return err
		case prompt == "/clear":
			c.messages = nil
		case prompt != "":
			answerCtx, release := signal.NotifyContext(ctx, os.Interrupt)
			if err := c.ask(answerCtx, prompt); err != nil && answerCtx.Err() == nil {
				c.PrintErrln("gpupool:", err)
			}
			release()
		}
	}
}

// ask prints the answer to a prompt. The conversation keeps both if any of the answer came.
func (c *chat) ask(ctx context.Context, prompt string) error {
	messages := append(slices.Clip(c.messages), chatMessage{"user", prompt})
	stopReports := c.reportWait(ctx)
	defer stopReports()
	body, err := c.api.TryChat(ctx, map[string]any{"model": c.model, "messages": messages, "stream": true})
	if err != nil {
		return plainError(ctx, err)
	}
	defer body.Close()
	out := answerPrinter{out: c.Out, notes: c.Err, onFirst: stopReports}
	err = out.print(body)
	if c.isSelector && out.model != "" {
		c.PrintErrln("gpupool: answered by", format.Printable(out.model))
	}
	if answer := out.answer.String(); answer != "" {
		c.messages = slices.Concat(messages, []chatMessage{{"assistant", answer}})
	}
	return plainError(ctx, err)
}

// plainError keeps an engine's text from controlling the terminal.
func plainError(ctx context.Context, err error) error {
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	if text := plainText(err.Error()); text != err.Error() {
		return errors.New(text)
	}
	return err
}

// reportWait says what a request waits for, until stop is called. stop may be called again.
func (c *chat) reportWait(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var reports sync.WaitGroup
	m, err := c.api.Model(ctx, c.model)
	if c.isSelector = m.IsSelector(); err == nil && m.State != "awake" {
		verb := map[string]string{"asleep": "waking", "cold": "starting"}[m.State]
		c.PrintErrf("gpupool: %s %s\n", verb, m.ID)
		began, shown := time.Now(), ""
		reports.Go(func() {
			_, _ = awaitModel(ctx, c.api, m, func(m apitype.Model) bool { // The request itself reports any error.
				if waited := time.Since(began); waited > 3*time.Second && m.Reason != "" && m.Reason != shown {
					shown = m.Reason
					c.PrintErrf("gpupool: %s %s (%s): %s\n", verb, m.ID, waited.Round(time.Second), format.Printable(reasonOf(m)))
				}
				return m.State == "awake"
			})
		})
	}
	return func() {
		cancel()
		reports.Wait()
	}
}
