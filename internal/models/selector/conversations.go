package selector

import (
	"container/list"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A conversation is forgotten this long after its last turn, or when so many others have had a turn since.
const (
	conversationLife = time.Hour
	maxConversations = 16 << 10
)

// Conversation identifies a conversation by its opening, which unrelated ones may share.
type Conversation struct {
	Selector string
	Scope    string // of its caller. The target of a follow-up would tell anyone else that the opening has been used.
	Key      uint64
}

// Turn is one request of a conversation.
type Turn struct {
	Conversation
	Messages int // in its prompt; 0 for a request that belongs to no conversation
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
}

// continuedBy reports whether a turn follows this one. A prompt that is no longer than the first begins another
// conversation with the same opening, as do all the prompts that share some examples.
func (l *lastTurn) continuedBy(now work.Time, t Turn) bool {
	return t.Messages > l.firstMessages && now.Sub(l.at) <= conversationLife
}

// Previous returns the target of the conversation's last turn, or "" if this is its first.
func (c *Conversations) Previous(now work.Time, t Turn) string {
	if element := c.byID[t.Conversation]; element != nil {
		if last, _ := element.Value.(*lastTurn); last.continuedBy(now, t) {
			return last.target
		}
	}
	return ""
}

// Record notes the target of a turn.
func (c *Conversations) Record(now work.Time, t Turn, target string) {
	if t.Messages == 0 {
		return
	}
	next := &lastTurn{t.Conversation, target, now, t.Messages}
	if element := c.byID[t.Conversation]; element != nil {
		if last, _ := c.byUse.Remove(element).(*lastTurn); last.continuedBy(now, t) {
			next.firstMessages = last.firstMessages
		}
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
