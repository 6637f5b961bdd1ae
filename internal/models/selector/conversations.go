package selector

import (
	"container/list"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A conversation is forgotten this long after its last turn, or when so many others have had a turn since.
const (
	conversationLife = time.Hour
	maxConversations = 16 << 10
)

// maxEdits is how often in a row a conversation may replace its last messages. After that, its opening is taken for an
// example that many requests share.
const maxEdits = 3

// Conversation identifies a conversation by a hash of its start; see Conversations.Identify.
type Conversation struct {
	Selector string
	Scope    string // of its caller. The target of a follow-up would tell anyone else that the opening has been used.
	Key      uint64
}

// Turn is one request of a conversation.
type Turn struct {
	Conversation
	Messages int // in its prompt; 0 for a request that belongs to no conversation

	// Prefixes has a hash of the prompt up to each of the user's messages.
	Prefixes []uint64
}

// Conversations remembers the last target of each conversation. The zero value is empty.
type Conversations struct {
	byID  map[Conversation]*list.Element
	byUse list.List // of *lastTurn, the latest first
}

type lastTurn struct {
	Conversation
	target        string
	at            work.Time
	firstMessages int // of the turn with which the conversation began

	messages int
	prompt   uint64 // the last of its Prefixes
	edits    int    // turns in a row that neither repeated nor extended the one before
}

// isEditedBy reports whether a turn drops messages of this one. A longer turn may differ too, because some clients add
// search results only to the latest message.
func (l *lastTurn) isEditedBy(t Turn) bool {
	return len(t.Prefixes) > 0 && t.Messages <= l.messages && !slices.Contains(t.Prefixes, l.prompt)
}

// continuedBy reports whether a turn follows this one. A prompt that is no longer than the first begins another
// conversation with the same opening.
func (l *lastTurn) continuedBy(t Turn) bool {
	return t.Messages > l.firstMessages && (l.edits < maxEdits || !l.isEditedBy(t))
}

func (c *Conversations) find(now work.Time, id Conversation) *lastTurn {
	if element := c.byID[id]; element != nil {
		if last, _ := element.Value.(*lastTurn); now.Sub(last.at) <= conversationLife {
			return last
		}
	}
	return nil
}

// Identify returns the key of a turn's conversation. t.Key is that of its opening.
//
// A conversation is known by its opening, so it keeps its key when it has been forgotten. If another conversation has that
// opening, as when an app sends worked examples before each question, it is known by the whole of its first prompt.
func (c *Conversations) Identify(now work.Time, t Turn) uint64 {
	opening := c.find(now, t.Conversation)
	for _, key := range slices.Backward(t.Prefixes) {
		if key != t.Key && c.find(now, Conversation{t.Selector, t.Scope, key}) != nil {
			c.keep(now, opening)
			return key
		}
	}
	if opening == nil || len(t.Prefixes) == 0 || opening.continuedBy(t) || !opening.isEditedBy(t) {
		return t.Key
	}
	c.keep(now, opening)
	return t.Prefixes[len(t.Prefixes)-1]
}

// keep remembers a shared opening for as long as it is used.
func (c *Conversations) keep(now work.Time, opening *lastTurn) {
	if opening != nil {
		opening.at = now
		c.byUse.MoveToFront(c.byID[opening.Conversation])
	}
}

// Previous returns the target of the conversation's last turn, or "" if this is its first.
func (c *Conversations) Previous(now work.Time, t Turn) string {
	if last := c.find(now, t.Conversation); last != nil && last.continuedBy(t) {
		return last.target
	}
	return ""
}

// Record notes the target of a turn. A remote one does not keep the conversation, whose next turn is like a first.
func (c *Conversations) Record(now work.Time, t Turn, target string, isRemote bool) {
	if t.Messages == 0 {
		return
	}
	if isRemote {
		target = ""
	}
	next := &lastTurn{Conversation: t.Conversation, target: target, at: now, firstMessages: t.Messages, messages: t.Messages}
	if len(t.Prefixes) > 0 {
		next.prompt = t.Prefixes[len(t.Prefixes)-1]
	}
	if last := c.find(now, t.Conversation); last != nil && last.continuedBy(t) {
		next.firstMessages = last.firstMessages
		if last.isEditedBy(t) {
			next.edits = last.edits + 1
		} else if t.Messages == last.messages { // It is sent again, or to another target.
			next.edits = last.edits
		}
	}
	if element := c.byID[t.Conversation]; element != nil {
		c.byUse.Remove(element)
	}
	if c.byID == nil {
		c.byID = map[Conversation]*list.Element{}
	}
	c.byID[t.Conversation] = c.byUse.PushFront(next)
	if c.byUse.Len() > maxConversations {
		oldest, _ := c.byUse.Remove(c.byUse.Back()).(*lastTurn)
		delete(c.byID, oldest.Conversation)
	}
}
