package apitype

// EndedTask is a task that has ended, and has files on the server.
type EndedTask struct {
	ID     uint64 `json:"id"`
	Tenant string `json:"tenant"`
	Name   string `json:"name,omitempty"`
	State  string `json:"state,omitempty" doc:"Absent if the task has left the history, and stays only for files that nobody had fetched"`
	Bytes  int64  `json:"bytes" doc:"Disk space of its logs and its working directory"`
}

// IDRange is one task, or those with the IDs from First to Last.
type IDRange struct {
	First uint64 `json:"first" minimum:"1"`
	Last  uint64 `json:"last,omitempty" doc:"Default: first. Unfinished tasks within a range are skipped, as are those that the caller cannot see. A range with the tasks of several tenants is refused."`
}

// Removal names the ended tasks to delete.
type Removal struct {
	Tasks []IDRange `json:"tasks" minItems:"1" maxItems:"1000" nullable:"false" doc:"If an entry selects no task, nothing is removed"`
}

// Removed is the result of a Removal.
type Removed struct {
	Tasks       int   `json:"tasks"`
	Bytes       int64 `json:"bytes" doc:"Disk space that their files took"`
	StillListed int   `json:"still_listed,omitempty" doc:"Those that have lost only their files, mostly because an array leaves the history as a whole"`
}
