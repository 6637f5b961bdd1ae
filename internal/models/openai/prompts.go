package openai

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/gpupool/gpupool/internal/models/engine"
)

// rawPrompts is the prompts of an unmarked request, as far as they could match a mark or a tag. Each is a JSON string, or a
// list of strings and tokens.
type rawPrompts struct {
	all        []json.RawMessage
	isTooLarge bool
}

var errTooManyPrompts = errors.New("the request has too many prompts to look at")

// readPrompts is findPrompts for the request's body, which may be on disk.
func (x *exchange) readPrompts() (rawPrompts, error) {
	spool := x.req.spool
	if spool == nil {
		return findPrompts(x.req.json), nil
	}
	x.gateway.memory.parsing.Lock()
	defer x.gateway.memory.parsing.Unlock()
	raw := make([]byte, spool.size)
	if _, err := spool.file.ReadAt(raw, 0); err != nil {
		return rawPrompts{}, x.uploadError(err)
	}
	body, _ := parseObject(raw) // spill has written it.
	return findPrompts(body), nil
}

// findPrompts copies what rawPrompts needs of a body. The shapes are those of tokenize_input_prompts in llama.cpp's
// tools/server/server-common.cpp.
func findPrompts(body object) (p rawPrompts) {
	const maxHead, maxPrompts = 256, 1024
	size := 0
	var add func(value []byte, depth int)
	add = func(value []byte, depth int) {
		switch {
		case len(value) == 0 || p.isTooLarge:
		case depth > 4 || len(p.all) == maxPrompts || value[0] == '[' && size+len(value) > maxHeldBody:
			p.isTooLarge = true
		case value[0] == '"': // hasTag has seen all of it.
			var text string
			_ = json.Unmarshal(value, &text) // It has been parsed.
			text = withoutControls(text)
			p.all = append(p.all, jsonString(text[:min(len(text), maxHead)]))
		case value[0] == '{':
			o, _ := parseObject(value) // Likewise.
			add(o.fields["prompt_string"], depth+1)
		case slices.ContainsFunc(slices.Collect(skimElements(value)), isNumber):
			p.all, size = append(p.all, bytes.Clone(value)), size+len(value)
		default:
			for element := range skimElements(value) {
				add(element, depth+1)
			}
		}
	}
	for _, name := range []string{"prompt", "input", "content", "query"} {
		add(body.fields[name], 0)
	}
	return p
}

// withoutControls removes control characters, except tabs and newlines. Some vocabularies lack them, and llama.cpp then skips
// them (llm_tokenizer_bpe_session in src/llama-vocab.cpp), so they could hide a mark.
func withoutControls(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\t' && r != '\n' {
			return -1
		}
		return r
	}, text)
}

func isNumber(value []byte) bool { return value[0] == '-' || '0' <= value[0] && value[0] <= '9' }

// isToken is strict, because the engine cuts any number to 32 bits in a prompt, but not in /detokenize.
func isToken(value []byte) bool {
	_, err := strconv.ParseUint(string(value), 10, 31)
	return err == nil
}

// texts returns the text of each prompt. It refuses one that it cannot read.
func (p rawPrompts) texts(ctx context.Context, control engine.LlamaSlots) (texts []string, err error) {
	const maxCalls = 1024
	if p.isTooLarge {
		return nil, errTooManyPrompts
	}
	calls := 0
	for _, prompt := range p.all {
		pieces := slices.Collect(skimElements(prompt))
		if prompt[0] == '"' {
			pieces = [][]byte{prompt}
		}
		var whole strings.Builder
		for len(pieces) > 0 {
			if isToken(pieces[0]) {
				calls++
			}
			if calls > maxCalls {
				return nil, errTooManyPrompts
			}
			var text string
			if text, pieces, err = nextText(ctx, control, pieces); err != nil {
				return nil, err
			}
			whole.WriteString(withoutControls(text))
		}
		texts = append(texts, whole.String())
	}
	return texts, nil
}

// nextText reads a string, or a run of tokens, from the pieces of a prompt.
func nextText(ctx context.Context, control engine.LlamaSlots, pieces [][]byte) (text string, rest [][]byte, err error) {
	var tokens []json.RawMessage
	for ; len(pieces) > 0 && isToken(pieces[0]); pieces = pieces[1:] {
		tokens = append(tokens, pieces[0])
	}
	if tokens == nil {
		if pieces[0][0] != '"' || json.Unmarshal(pieces[0], &text) != nil {
			return "", nil, invalid("expected strings and token IDs in a prompt, got %s", truncate(string(pieces[0])))
		}
		return text, pieces[1:], nil
	}
	if text, err = control.Detokenize(ctx, tokens); err != nil && !errors.Is(err, errEngineLost) {
		err = invalid("expected token IDs of this model in a prompt, but its engine cannot read them: %s", truncate(err.Error()))
	}
	return text, pieces, err
}
