package openai

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"iter"
	"net/http"
	"net/url"
	"strings"

	"github.com/gpupool/gpupool/internal/models/engine"
)

// This file finds the pictures, sounds and videos that a request names. An engine would fetch them from its own network, or
// read them from its own disk. The places are those of:
//
//   - vLLM 0.36: renderers/chat_utils/chat_message.py, and the protocols under entrypoints/anthropic and entrypoints/pooling
//   - SGLang 1.0.1: srt/entrypoints/openai/protocol.py, srt/entrypoints/anthropic/serving.py and srt/managers/io_struct.py
//   - llama.cpp: the callers of handle_media in tools/server
//
// Tools, their arguments and schemas may have fields of the same names, and are left alone.

// mediaEdit replaces a range of a body by a text, or by the media at a URL.
type mediaEdit struct {
	start, end int64
	text       []byte

	url    *url.URL
	family string // image, audio or video
	form   mediaForm
}

// mediaForm is how a field takes the bytes of its media.
type mediaForm int

const (
	asDataURL mediaForm = iota
	asBase64
	asSource // Anthropic's object
)

const (
	maxMediaEdits = 2000
	maxPartDepth  = 16 // Each level reads its text again. The APIs have at most 7.
)

// mediaFamily returns what a field of a content part holds, or "".
func mediaFamily(name string) string {
	switch name {
	case "image_url", "image":
		return "image"
	case "audio_url", "input_audio", "audio":
		return "audio"
	case "video_url", "input_video", "video":
		return "video"
	}
	return ""
}

// topMediaFamily is mediaFamily for a field of the request itself.
func topMediaFamily(name string) string {
	switch name {
	case "image_data", "images":
		return "image"
	case "audio_data", "ref_audio":
		return "audio"
	case "video_data":
		return "video"
	}
	return ""
}

// fieldName decodes a quoted name. It is in lower case, because engines written in Go ignore case.
func fieldName(quoted []byte) string {
	if bytes.IndexByte(quoted, '\\') < 0 {
		return strings.ToLower(string(quoted[1 : len(quoted)-1]))
	}
	return strings.ToLower(unquote(quoted))
}

func unquote(value []byte) (text string) {
	_ = json.Unmarshal(value, &text) // Any other type counts as empty.
	return text
}

// members yields all fields of a valid object, duplicates too, and nothing for any other value.
func members(valid []byte) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for field := range skim(valid, '{') {
			end := closingQuote(field, 1) + 1
			if !yield(fieldName(field[:end]), bytes.TrimLeft(field[end:], ": \t\r\n")) {
				return
			}
		}
	}
}

// mayNameMedia rules out nearly every request without media.
func mayNameMedia(valid []byte) bool {
	return hasField(valid, func(name string) bool {
		return name == "source" || name == "uuid" || mediaFamily(name) != "" || topMediaFamily(name) != ""
	})
}

// hasField reports whether an object has a matching field at any depth, in one pass over its quotes.
func hasField(valid []byte, matches func(name string) bool) bool {
	for {
		start := bytes.IndexByte(valid, '"')
		if start < 0 {
			return false
		}
		end := closingQuote(valid, start+1) + 1
		quoted := valid[start:end]
		if valid = bytes.TrimLeft(valid[end:], " \t\r\n"); valid[0] != ':' {
			continue
		}
		if matches(fieldName(quoted)) {
			return true
		}
	}
}

// mediaFinder collects the edits of one body, in the order of their places.
type mediaFinder struct {
	x     *exchange
	rules engine.MediaRules
	edits []mediaEdit
	err   error
}

// findMedia returns the edits after which an engine has nothing to fetch or to read.
func (x *exchange) findMedia() ([]mediaEdit, error) {
	if x.req.json.fields == nil || !mayNameMedia(x.req.raw) {
		return nil, nil
	}
	// Only the admin knows what a custom program's own routes take.
	if !x.kind().IsKnown() && (!exposed("", x.r.Method, x.path) || takesUploads(x.path)) {
		return nil, nil
	}
	f := &mediaFinder{x: x, rules: x.base().Media}
	for name, value := range members(bytes.TrimSpace(x.req.raw)) {
		switch name {
		case "messages":
			f.messages(value, 0)
		case "system", "input", "inputs", "previous_input_messages", "content",
			"query", "queries", "texts", "items", "data_1", "data_2", "text_1", "text_2":
			f.parts(value, 0)
		case "documents":
			if pools(x.path) { // Those of a chat only go into its template.
				f.parts(value, 0)
			}
		default:
			if family := topMediaFamily(name); family != "" {
				f.media(value, family, asDataURL, 0)
			}
		}
	}
	return f.edits, f.err
}

func (f *mediaFinder) mayDescend(depth int) bool {
	if depth > maxPartDepth {
		f.err = invalid("expected content that is nested at most %d levels deep", maxPartDepth)
	}
	return f.err == nil
}

// messages searches a message, or a list of those. Engines take media only from its content, and clients keep their own
// records in other fields.
func (f *mediaFinder) messages(value []byte, depth int) {
	if !f.mayDescend(depth) {
		return
	}
	for element := range skimElements(value) {
		f.messages(element, depth+1)
	}
	for name, field := range members(value) {
		if name == "content" {
			f.parts(field, depth+1)
		}
	}
}

// parts searches an item of input, a content part, or a list of those.
func (f *mediaFinder) parts(value []byte, depth int) {
	if !f.mayDescend(depth) {
		return
	}
	for element := range skimElements(value) {
		f.parts(element, depth+1)
	}
	for name, field := range members(value) {
		switch family := mediaFamily(name); {
		case family != "":
			f.media(field, family, asDataURL, depth+1)
		case name == "content" || name == "output":
			f.parts(field, depth+1)
		case name == "source" && (strings.Contains(f.x.path, "/messages") || isImage(value)): // Elsewhere it is the client's metadata.
			f.source(field, isText(value), depth+1)
		case name == "uuid" && string(field) != "null" && (f.x.kind().Isolation.TrustsMediaUUID || f.x.model.IsRemote()):
			f.add(field, mediaEdit{text: f.x.scoped(field)})
		}
	}
}

// isText reports whether a block is a text or one of Anthropic's documents, whichever duplicate of its type an engine reads.
func isText(block []byte) (is bool) {
	for name, field := range members(block) {
		if name == "type" {
			if is = string(field) == `"document"` || string(field) == `"text"`; !is {
				break
			}
		}
	}
	return is
}

// isImage reports whether a block is one of Anthropic's pictures, by any duplicate of its type.
func isImage(block []byte) bool {
	for name, field := range members(block) {
		if name == "type" && unquote(field) == "image" {
			return true
		}
	}
	return false
}

// source searches the source of one of Anthropic's blocks. No engine fetches the URL of a text or a document.
func (f *mediaFinder) source(value []byte, ofText bool, depth int) {
	before := len(f.edits)
	for name, field := range members(value) {
		if name == "content" {
			f.parts(field, depth+1)
		}
		f.x.hasMedia = f.x.hasMedia || name == "data" && !ofText
		if name != "url" || ofText {
			continue
		}
		found := len(f.edits)
		if f.media(field, "image", asSource, depth); len(f.edits) > found && f.edits[found].url != nil {
			edit := f.edits[found]
			f.edits = f.edits[:before] // The whole source is replaced.
			f.add(value, edit)
			return
		}
	}
}

// media searches a value that names media: a string, an object that holds one, or a list of those.
func (f *mediaFinder) media(value []byte, family string, form mediaForm, depth int) {
	if !f.mayDescend(depth) {
		return
	}
	if value[0] == '"' {
		f.x.hasMedia = true
		f.reference(value, family, form)
	}
	for element := range skimElements(value) {
		f.media(element, family, form, depth+1)
	}
	for name, field := range members(value) {
		switch name {
		case "url":
			f.media(field, family, form, depth+1)
		case "data":
			f.media(field, family, asBase64, depth+1)
		}
	}
}

// reference handles a string that holds media, or says where they are.
func (f *mediaFinder) reference(quoted []byte, family string, form mediaForm) {
	if bytes.HasPrefix(quoted, []byte(`"data:`)) {
		return
	}
	text := unquote(quoted)
	scheme, _, _ := strings.Cut(text[:min(len(text), len("https:"))], ":")
	switch scheme = strings.ToLower(scheme); {
	case text == "":
	case scheme == "data":
		f.add(quoted, mediaEdit{text: jsonString(scheme + text[len(scheme):])})
	case scheme == "http" || scheme == "https":
		f.remote(quoted, text, mediaEdit{family: family, form: form})
	case f.rules.Files && (strings.HasPrefix(text, "file://") || text[0] == '/'):
	case !onlyBase64(text) || strings.HasPrefix(text, "http"): // llama.cpp fetches whatever begins so.
		f.err = mediaError("expected an http or https URL, a data URL or base64, got %q; the server's files cannot be named", truncate(text))
	case form != asBase64 && sniffMedia(decodeHead(text)) == "":
		// It could be a path, which SGLang would read. As a data URL it cannot.
		f.add(quoted[:1], mediaEdit{text: []byte(`"data:` + family + `/unknown;base64,`)})
	}
}

func (f *mediaFinder) remote(quoted []byte, text string, edit mediaEdit) {
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" {
		f.err = mediaError("expected a valid URL, got %q", truncate(text))
		return
	}
	edit.url = u
	f.add(quoted, edit)
}

// offset returns where a slice of the body begins. The skimming functions leave a slice's capacity as it is.
func (f *mediaFinder) offset(part []byte) int64 { return int64(cap(f.x.req.raw) - cap(part)) }

func (f *mediaFinder) add(replaced []byte, edit mediaEdit) {
	if len(f.edits) == maxMediaEdits {
		f.err = mediaError("expected at most %d URLs and uuids in a request", maxMediaEdits)
		return
	}
	edit.start = f.offset(replaced)
	edit.end = edit.start + int64(len(replaced))
	f.edits = append(f.edits, edit)
}

func onlyBase64(text string) bool {
	return strings.Trim(text, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/=\r\n") == ""
}

// decodeHead decodes enough of base64 to tell its format.
func decodeHead(text string) []byte {
	head, _ := base64.StdEncoding.DecodeString(text[:min(len(text), 64)]) // It returns what came before an error.
	return head
}

// sniffMedia returns the type of a picture, a sound or a video by its first bytes, or "".
func sniffMedia(head []byte) string { return mediaType(http.DetectContentType(head)) }
