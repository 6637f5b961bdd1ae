package openai

import (
	"net/http"
	"sync"
	"time"
)

const (
	writeTimeout  = time.Minute     // for one write of at most maxWrite bytes
	deadlineReuse = 5 * time.Second // how long later writes use the deadline of an earlier one
)

// writeDeadline gives each write at least writeTimeout, and lets a response be silent for any time. Setting and clearing
// a deadline for each token would be slow, above all with HTTP/2. So writes share one, and a timer clears it.
//
// Errors are ignored, because not every ResponseWriter has deadlines.
type writeDeadline struct {
	conn *http.ResponseController

	mu      sync.Mutex
	setAt   time.Time // zero while there is no deadline to clear
	writing bool
	timer   *time.Timer
}

// beginWrite is called before each write.
func (d *writeDeadline) beginWrite() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.writing = true
	if !d.setAt.IsZero() && time.Since(d.setAt) < deadlineReuse {
		return
	}
	d.setAt = time.Now()
	_ = d.conn.SetWriteDeadline(d.setAt.Add(deadlineReuse + writeTimeout))
	if d.timer == nil {
		d.timer = time.AfterFunc(deadlineReuse, d.clearIfIdle)
	} else {
		d.timer.Reset(deadlineReuse)
	}
}

// endWrites is called once all that was written has been flushed.
func (d *writeDeadline) endWrites() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.writing = false
	if time.Since(d.setAt) >= deadlineReuse { // The timer may have fired during the write.
		d.clear()
	}
}

func (d *writeDeadline) clearIfIdle() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.writing && !d.setAt.IsZero() {
		d.clear()
	}
}

// clear removes the deadline. The caller holds d.mu.
func (d *writeDeadline) clear() {
	d.setAt = time.Time{}
	_ = d.conn.SetWriteDeadline(time.Time{})
}

// setFinal sets a deadline that is not cleared. The timer leaves the response alone afterwards, so the handler may return.
func (d *writeDeadline) setFinal() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil {
		d.timer.Stop()
	}
	d.setAt = time.Time{}
	_ = d.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
}
