package accounts

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/site/people"
)

// Record is a system account that gpupool has created. It is never deleted, because the next account with its UID
// would own its files.
type Record struct {
	Tenant  string `json:"tenant"`
	Name    string `json:"name"`
	UID     uint32 `json:"uid"`               // also the GID of its group
	Retired bool   `json:"retired,omitempty"` // its tenant was removed
}

// Store keeps the tenants' system accounts. It reads its file at each call, because with high availability another
// server may have written it last.
type Store struct {
	File  string // in the data directory
	Homes string // the parent of the accounts' home directories

	mu     sync.Mutex
	prober fsutil.Prober
}

// homesPatience is how long the file system of the homes may take to answer.
const homesPatience = 5 * time.Second

// Records lists the accounts, including those of removed tenants.
func (s *Store) Records() (records []Record, err error) {
	b, err := os.ReadFile(s.File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &records)
	}
	if err != nil {
		return nil, fmt.Errorf("the tenants' accounts cannot be read from %s: %w; an admin must restore that file from a backup", s.File, err)
	}
	return records, nil
}

func (s *Store) save(records []Record) error {
	b, err := json.MarshalIndent(records, "", "  ")
	if err != nil {
		return err
	}
	return fsutil.WriteFile(s.File, append(b, '\n'), 0o600)
}

func indexOf(records []Record, tenant string) int {
	return slices.IndexFunc(records, func(r Record) bool { return r.Tenant == tenant && !r.Retired })
}

// Ensure returns a tenant's account. It creates the account if the tenant has none, and again with the same UID if the
// machine has lost it.
func (s *Store) Ensure(tenant string) (*people.Account, error) {
	homesHang := s.prober.Hung(homesPatience, s.Homes) != ""
	s.mu.Lock()
	defer s.mu.Unlock()
	records, err := s.Records()
	if err != nil {
		return nil, err
	}
	if homesHang && indexOf(records, tenant) < 0 {
		return nil, fmt.Errorf("tenant %s cannot get its Unix account yet: its home would be in %s, whose file system does not respond", tenant, s.Homes)
	}
	var account people.Account
	if i := indexOf(records, tenant); i >= 0 {
		account, err = s.restore(records[i])
	} else {
		account, err = s.create(tenant, records)
	}
	if homesHang { // Only a task that uses its home waits for it.
		account.Home = s.home(account.Name)
	} else if err == nil {
		err = s.makeHome(&account)
	}
	if err != nil {
		return nil, fmt.Errorf("tenant %s has no Unix account: %w; or an admin can name a user for it in process.users", tenant, err)
	}
	return &account, nil
}

// restore finds a recorded account on this machine, or adds it.
func (s *Store) restore(r Record) (people.Account, error) {
	holder, err := people.ByID(r.UID)
	if err != nil {
		return addUser(r, s.home(r.Name))
	}
	if holder.Name != r.Name {
		return holder, fmt.Errorf("its files have UID %d, which another user of this machine has taken: "+
			"give that user another UID (usermod --uid), and gpupool creates %s again", r.UID, r.Name)
	}
	return holder, nil
}

// create adds an account under a UID that no tenant has had.
func (s *Store) create(tenant string, records []Record) (account people.Account, err error) {
	used := s.ownersOfHomes() // A restored file may lack accounts that were created after its backup.
	for _, r := range records {
		used[r.UID] = true
	}
	for uid := range candidateUIDs {
		if used[uid] || isTaken(uid) {
			continue
		}
		r := Record{Tenant: tenant, Name: nameFor(tenant, uid), UID: uid}
		account, err = addUser(r, s.home(r.Name))
		if err == nil {
			return account, s.save(append(records, r))
		}
		if !isTaken(uid) { // Otherwise another server on this machine was quicker.
			return account, err
		}
	}
	return account, errors.New("all UIDs of gpupool's ranges are taken")
}

func (s *Store) home(name string) string { return filepath.Join(s.Homes, name) }

// makeHome creates an account's home if it is missing. That directory counts even if the user database names another,
// because process.work_dir may have changed.
func (s *Store) makeHome(account *people.Account) error {
	account.Home = s.home(account.Name)
	if err := people.MakeHome(account.Home, &account.User); err != nil {
		return fmt.Errorf("its home cannot be created: %w: put process.work_dir on a file system with Unix owners", err)
	}
	return nil
}

func (s *Store) ownersOfHomes() map[uint32]bool {
	owners := map[uint32]bool{}
	homes, _ := os.ReadDir(s.Homes) // It is missing before the first account.
	for _, home := range homes {
		if info, err := home.Info(); err == nil {
			owners[info.Sys().(*syscall.Stat_t).Uid] = true
		}
	}
	return owners
}

// AddMissing stores the records of those tenants that have no account.
func (s *Store) AddMissing(others []Record) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	records, err := s.Records()
	missing := slices.DeleteFunc(slices.Clone(others), func(r Record) bool { return indexOf(records, r.Tenant) >= 0 })
	if len(missing) == 0 {
		return nil
	}
	if err != nil {
		return err
	}
	return s.save(append(records, missing...))
}

// Retire detaches a tenant's name from its account, which keeps its files.
func (s *Store) Retire(tenant string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	records, err := s.Records()
	i := indexOf(records, tenant)
	if i < 0 {
		return err
	}
	records[i].Retired = true
	return s.save(records)
}
