package models

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"strings"
	"unicode"

	"golang.org/x/term"

	"github.com/gpupool/gpupool/internal/eventstream"
)

// plainText drops the control characters with which a text could command a terminal. It works on any piece of a stream.
func plainText(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\n' && r != '\t' {
			return -1
		}
		return r
	}, text)
}

// chatChunk is an event of a streamed chat completion.
type chatChunk struct {
	Model   string `json:"model"`
	Choices []struct {
		Delta struct {
			Content          string `json:"content"`
			Reasoning        string `json:"reasoning"`         // vLLM
			ReasoningContent string `json:"reasoning_content"` // llama.cpp and SGLang
		} `json:"delta"`
		Message      chatMessage `json:"message"` // of an engine that does not stream
		FinishReason string      `json:"finish_reason"`
	} `json:"choices"`
	Error *struct {
		Message string `json:"message"`
	} `json:"error"`
}

// answerPrinter prints one answer as it arrives.
type answerPrinter struct {
	out, notes io.Writer
	onFirst    func() // is called before anything is printed

	answer   strings.Builder
	model    string    // that has answered
	openLine io.Writer // the stream whose last line has not ended, or nil
}

func (p *answerPrinter) print(body io.Reader) error {
	defer p.endLine()
	finish := ""
	for data, err := range chunksOf(body) {
		var chunk chatChunk
		switch {
		case err != nil:
			return fmt.Errorf("the answer was cut: %w", err)
		case data == "[DONE]":
			finish = cmp.Or(finish, "stop")
		case json.Unmarshal([]byte(data), &chunk) != nil: // It is no part of the answer.
		case chunk.Error != nil:
			return errors.New(chunk.Error.Message)
		case len(chunk.Choices) > 0:
			p.model = cmp.Or(chunk.Model, p.model)
			choice := chunk.Choices[0]
			text := choice.Delta.Content + choice.Message.Content
			p.answer.WriteString(text)
			if err := cmp.Or(p.write(p.notes, cmp.Or(choice.Delta.Reasoning, choice.Delta.ReasoningContent)), p.write(p.out, text)); err != nil {
				return err
			}
			finish = cmp.Or(choice.FinishReason, finish)
		}
	}
	switch {
	case finish == "" && p.answer.Len() == 0:
		return errors.New("expected a chat completion from the model's engine, got none: see gpupool models logs")
	case finish == "length":
		p.endLine()
		return p.write(p.notes, "gpupool: the answer has reached the model's limit of tokens")
	}
	return nil
}

// chunksOf yields the data of an answer's events, or the JSON documents of an engine that sends none.
func chunksOf(body io.Reader) iter.Seq2[string, error] {
	const maxBytes = 16 << 20
	r := bufio.NewReader(body)
	first, _ := r.ReadByte() // After an error, the next read fails too.
	for unicode.IsSpace(rune(first)) {
		first, _ = r.ReadByte()
	}
	if _ = r.UnreadByte(); first != '{' {
		return eventstream.Data(r, maxBytes)
	}
	return func(yield func(string, error) bool) {
		for documents := json.NewDecoder(io.LimitReader(r, maxBytes)); documents.More(); {
			var document json.RawMessage
			if err := documents.Decode(&document); !yield(string(document), err) || err != nil {
				return
			}
		}
	}
}

func (p *answerPrinter) write(w io.Writer, text string) error {
	if text = plainText(text); text == "" {
		return nil
	}
	p.onFirst()
	if p.openLine != w {
		p.endLine()
	}
	if p.openLine = w; strings.HasSuffix(text, "\n") {
		p.openLine = nil
	}
	_, err := io.WriteString(w, text)
	return err
}

func (p *answerPrinter) endLine() {
	if p.openLine != nil {
		fmt.Fprintln(p.openLine)
		p.openLine = nil
	}
}

// lineEditor reads prompts from a terminal, with editing and a history.
type lineEditor struct {
	*term.Terminal
	input *pasteReader
	echo  io.Writer
	fd    int
}

const chatPrompt, pastePrompt = ">>> ", "... "

func newLineEditor(in *os.File, echo io.Writer) lineEditor {
	input := &pasteReader{in: bufio.NewReader(in)}
	return lineEditor{term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{input, echo}, chatPrompt), input, echo, int(in.Fd())}
}

// read returns a prompt, which has several lines if they were pasted. The error is io.EOF after Ctrl-D or Ctrl-C. The
// terminal is raw only meanwhile, so that Ctrl-C is a signal during an answer.
func (e lineEditor) read(ctx context.Context) (string, error) {
	state, err := term.MakeRaw(e.fd)
	if err != nil {
		return "", err
	}
	defer term.Restore(e.fd, state) //nolint:errcheck // The terminal may be gone.
	if width, height, err := term.GetSize(e.fd); err == nil && width > 0 {
		_ = e.SetSize(width, height) // It fails only if the terminal is gone.
	}
	e.SetBracketedPasteMode(true)
	defer e.SetBracketedPasteMode(false)

	var lines []string
	done := make(chan error, 1)
	go func() {
		var err error
		lines, err = e.readLines()
		done <- err
	}()
	select {
	case <-ctx.Done():
		return "", ctx.Err()
	case err := <-done:
		if errors.Is(err, io.EOF) {
			fmt.Fprint(e.echo, "\r\n") // The shell's prompt gets a line of its own.
		}
		return strings.Join(lines, "\n"), err
	}
}

// readLines reads up to the first line end that was typed, not pasted.
func (e lineEditor) readLines() (lines []string, err error) {
	defer e.SetPrompt(chatPrompt)
	for {
		line, err := e.ReadLine()
		lines = append(lines, line)
		if err != nil && !errors.Is(err, term.ErrPasteIndicator) {
			return lines, err
		}
		if !e.input.inPaste {
			return lines, nil
		}
		e.SetPrompt(pastePrompt)
	}
}

// pasteReader follows a terminal's markers of a bracketed paste. Package term reports a paste only if it began on an empty
// line.
type pasteReader struct {
	in      *bufio.Reader
	last    string // as many bytes as a marker has
	inPaste bool
}

// Read stops at the end of a line, so that inPaste describes the line that the editor has just returned.
func (r *pasteReader) Read(p []byte) (n int, err error) {
	const begin, end = "\x1b[200~", "\x1b[201~"
	for n < len(p) && (n == 0 || r.in.Buffered() > 0) {
		b, err := r.in.ReadByte()
		if err != nil {
			return n, err
		}
		p[n] = b
		n++
		r.last = r.last[max(len(r.last)+1-len(begin), 0):] + string([]byte{b})
		r.inPaste = r.last == begin || r.inPaste && r.last != end
		if b == '\r' || b == '\n' {
			break
		}
	}
	return n, nil
}
