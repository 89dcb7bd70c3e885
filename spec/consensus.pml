/* Multi-Paxos as lessor runs it, with one change of members, crashes and a lost disk.

   `make model` checks it; spec/check.py lists the configurations, and docs/internals/protocol.md maps the model to the code.

   There are no message queues. One step delivers a request to one acceptor and records its response. A message that
   is lost, late or repeated is a step that is taken never, late or again. A term goes on whatever happens to its node,
   because its messages may still be in flight.

   Faults, each switched on with -D:
     CRASHES                once a term, an acceptor crashes between its write and its send, and restarts
     LOST_DISK              the third founder loses its disk at any moment, and an empty directory takes its place

   Variants, each switched on with -D:
     PROGRESS               instead of the last term, a majority heals, and must get every slot chosen and applied
     ADMIT_JOINERS          peers accept every packet of a joiner or former member, so the voting rule is on its own

   Known bugs, each switched on with -D:
     SPLIT_PROGRESS         the learner reports the applied slot and the membership in two messages
     JOINER_VOTES_AT_ONCE   a node started with --join votes before the log names it
     ADMIT_BY_NUMBER        peers accept a node by its number, whatever its incarnation
     PROMISE_BEFORE_WRITE   an acceptor sends Promise before the promise is durable
     ACCEPTED_BEFORE_WRITE  an acceptor sends Accepted before the vote is durable
     PROPOSE_AFTER_CHANGE   a leader goes on proposing after Members
     NO_NO_OP_RULE          a new leader proposes Members again although a later slot has a higher ballot
     NO_EPOCH_FILTER        a candidate proposes promised votes of an earlier epoch again
     VOTE_BEFORE_APPLYING   an acceptor votes in an epoch that its lease state has not reached
     ANY_WATERMARK          a follower applies its vote below `chosen_upto`, whatever the vote's ballot
     LEARN_FROM_MEMBERS     a node accepts chosen entries only from the nodes that it knows */

/* --- bounds ------------------------------------------------------------------------------------------------------ */

#ifndef SLOTS
#define SLOTS 2         /* numbered from 0, so the count of applied slots is also the next slot */
#endif
#ifndef TERMS
#define TERMS 3         /* elections, each with a ballot of its own */
#endif
#ifndef CONCURRENT
#define CONCURRENT 1    /* terms whose steps interleave */
#endif

/* --- data directories and members -------------------------------------------------------------------------------- */

/* A directory stands for its incarnation. 0 to 2 are those of the founders, whose node numbers are 0 to 2 as well.
   Sets of directories and of node numbers are bit masks. */
#define THIRD 2
#define FRESH 3         /* starts empty */
#define FOUNDERS 7
#define BIT(i) (1 << (i))
#define HAS(set, i) (((set) >> (i)) & 1)
#define SIZE(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3))

#if defined(REPLACE)    /* FRESH is started with --join under the third founder's number, and replaces it */
#define FRESH_NUMBER THIRD
#define FRESH_JOINS true
#define NEW_VOTERS (FOUNDERS - BIT(THIRD) + BIT(FRESH))
#define NEW_NUMBERS FOUNDERS
#elif defined(ADD)      /* FRESH is started with --join as a fourth node */
#define FRESH_NUMBER FRESH
#define FRESH_JOINS true
#define NEW_VOTERS (FOUNDERS + BIT(FRESH))
#define NEW_NUMBERS NEW_VOTERS
#elif defined(REMOVE)   /* FRESH is started without --join and believes it is the third founder, which is removed */
#define FRESH_NUMBER THIRD
#define FRESH_JOINS false
#define NEW_VOTERS (FOUNDERS - BIT(THIRD))
#define NEW_NUMBERS NEW_VOTERS
#else
#error "choose the change of members with -DREPLACE, -DADD or -DREMOVE"
#endif

#define NUMBER(d) ((d) == FRESH -> FRESH_NUMBER : (d))
#define JOINS(d) ((d) == FRESH && FRESH_JOINS)
#define VOTERS(epoch) ((epoch) -> NEW_VOTERS : FOUNDERS)
#define MEMBERS(epoch) ((epoch) -> NEW_NUMBERS : FOUNDERS)
#define IS_QUORUM(numbers, epoch) (2 * SIZE((numbers) & MEMBERS(epoch)) > SIZE(MEMBERS(epoch)))

/* With -DLOST_DISK, FRESH runs only once THIRD is gone. Without it, both run side by side. */
#ifdef LOST_DISK
bool disk_lost;
#define RUNS(d) ((d) != (disk_lost -> THIRD : FRESH))
#else
#define RUNS(d) true
#endif

/* --- ballots, entries and durable state -------------------------------------------------------------------------- */

#define EPOCH_STEP 16
#define EPOCH(ballot) ((ballot) / EPOCH_STEP)

/* CHANGE is Members. Any other entry is a batch or Lead, represented by the ballot that first proposed it. */
#define NONE 0
#define NO_OP 100
#define CHANGE 101

typedef Vote { byte ballot; byte entry }
typedef Directory {
  byte promised;        /* the journal */
  Vote votes[SLOTS];
  byte applied          /* the lease state: how many slots it contains */
}
Directory disk[4];

/* History, for the properties. */
byte chosen[SLOTS];     /* the first entry that a quorum accepted under one ballot */
byte change_end;        /* the number of slots up to and including the chosen change; 0 before it is chosen */
byte old_end;           /* the same for the last slot that the old members have chosen */

/* All lease states are prefixes of one log, as long as `nodes_apply_the_same` holds. So it is stored once. */
byte applied_log[SLOTS];
byte epoch_starts;      /* the first slot after the change in that log; 0 before any node has applied it */
#define EPOCH_AFTER(applied) (epoch_starts > 0 && (applied) >= epoch_starts)
#define EPOCH_OF(d) EPOCH_AFTER(disk[d].applied)

#ifdef JOINER_VOTES_AT_ONCE
#define IS_VOTER(d, epoch) ((epoch) -> HAS(NEW_VOTERS, d) : true)
#else
#define IS_VOTER(d, epoch) ((epoch) -> HAS(NEW_VOTERS, d) : !JOINS(d))
#endif

/* An acceptor hears of a change some time after its learner has saved it. Until then it votes in the old epoch; its
   first promise in the new one ends that. */
#ifdef VOTE_BEFORE_APPLYING
#define MAY_VOTE(d, epoch) IS_VOTER(d, epoch)
#else
#define MAY_VOTE(d, epoch) (IS_VOTER(d, epoch) && (epoch) <= EPOCH_OF(d))
#endif

/* --- admission --------------------------------------------------------------------------------------------------- */

/* `SenderKind` of core/members/peer_policy.py. The change is always planned, so a joiner may always copy the log. */
#define IS_MEMBER(sender, receiver) HAS(VOTERS(EPOCH_OF(receiver)), sender)
#define IS_CATCH_UP_SOURCE(sender, receiver) (JOINS(receiver) && !EPOCH_OF(receiver))
#define IS_NON_VOTER(sender) (JOINS(sender) || HAS(FOUNDERS, sender))
#ifdef LEARN_FROM_MEMBERS
#define IS_AHEAD(sender, receiver) false
#else
#define IS_AHEAD(sender, receiver) (EPOCH_OF(sender) > EPOCH_OF(receiver))
#endif

/* Whether any packet of one directory reaches another. */
#if defined(ADMIT_BY_NUMBER)
#define ADMITTED(sender, receiver) true
#elif defined(ADMIT_JOINERS)
#define ADMITTED(sender, receiver) ((sender) == (receiver) || IS_NON_VOTER(sender))
#else
#define ADMITTED(sender, receiver) \
  ((sender) == (receiver) || IS_MEMBER(sender, receiver) || IS_CATCH_UP_SOURCE(sender, receiver))
#endif

/* Whether the request for chosen entries gets through, and the response. */
#define MAY_COPY(node, source) \
  ((ADMITTED(node, source) || IS_NON_VOTER(node)) && (ADMITTED(source, node) || IS_AHEAD(source, node)))

/* --- properties -------------------------------------------------------------------------------------------------- */

/* Each is asserted through a variable, so that Spin reports its name. -DONLY=name checks just one, which shows how far
   a bug gets when an earlier assertion does not stop it. */
hidden byte one_entry_per_slot;     /* no two entries are chosen in one slot */
hidden byte change_divides_log;     /* the old members choose nothing after the change, the new ones nothing before */
hidden byte nodes_apply_the_same;   /* only chosen slots are applied, and with the same entry on every node */
hidden byte entries_keep_epoch;     /* the new members choose no entry that a leader of the old ones has made */
hidden byte majority_serves;        /* a connected majority gets every slot chosen and applied (P12) */

#ifdef ONLY
#define require(property, condition) ONLY = true; property = (condition); assert(ONLY)
#else
#define require(property, condition) property = (condition); assert(property)
#endif

/* Prints its name the first time that the search meets the condition: a model that does nothing is safe, too. */
#define witness(name, condition) \
  if :: (condition) -> c_code { static int seen; if (!seen) { seen = 1; puts("reached " #name); } } :: else fi

/* Scratch variables, each used within one d_step. */
hidden byte s, last, highest_after, sends, writes;
hidden short order;

/* Sets `d` to any directory that meets the condition; blocks if there is none. */
#define pick(d, CONDITION) \
  if :: CONDITION(0) -> d = 0 :: CONDITION(1) -> d = 1 :: CONDITION(2) -> d = 2 :: CONDITION(3) -> d = 3 fi

/* Between terms nothing refers to founders 0 and 1, so states that differ only in their order are merged. */
#define SWAP(field) last = disk[0].field; disk[0].field = disk[1].field; disk[1].field = last
inline sort_founders() {
  order = disk[0].applied - disk[1].applied;
  for (s : 0 .. SLOTS - 1) { order = (order -> order : disk[0].votes[s].ballot - disk[1].votes[s].ballot) };
  if
  :: order < 0 ->
     printf("directories 0 and 1 swap their names\n");
     for (s : 0 .. SLOTS - 1) { SWAP(votes[s].ballot); SWAP(votes[s].entry) };
     SWAP(promised); SWAP(applied)
  :: else
  fi
}

/* --- acceptor ---------------------------------------------------------------------------------------------------- */

/* A crash cuts a step short after its first half. */
inline write_then_send() { writes = true; sends = !crashes }
inline send_then_write() { sends = true; writes = !crashes }

#define HANDLES(d) \
  (RUNS(d) && ADMITTED(leader, d) && HAS(MEMBERS(EPOCH(ballot)), NUMBER(d)) && \
   ballot >= disk[d].promised && MAY_VOTE(d, EPOCH(ballot)))

/* If terms do not overlap, no lower ballot of the same epoch can arrive. Keeping only the epoch then merges states. */
#define PROMISE(ballot) (CONCURRENT == 1 -> EPOCH(ballot) * EPOCH_STEP : (ballot))

inline store(d, at, under, value) {
  disk[d].votes[at].ballot = under;
  disk[d].votes[at].entry = value;
  if :: disk[d].promised < under -> disk[d].promised = PROMISE(under) :: else fi
}

#ifdef NO_EPOCH_FILTER
#define COUNTS(vote) true
#else
#define COUNTS(vote) (EPOCH(vote.ballot) == EPOCH(ballot))
#endif

inline prepare(d) {
#ifdef PROMISE_BEFORE_WRITE
  send_then_write();
#else
  write_then_send();
#endif
  printf("directory %d promises ballot %d: written %d, sent %d\n", d, ballot, writes, sends);
  if :: writes -> disk[d].promised = PROMISE(ballot) :: else fi;
  witness(crash_before_promise_is_sent, !sends);
  witness(packet_of_lost_disk_dropped, sends && !ADMITTED(d, leader));
  if
  :: sends && ADMITTED(d, leader) ->
     promises = promises | BIT(NUMBER(d));
     for (s : from .. SLOTS - 1) {
       if
       :: disk[d].votes[s].ballot > found[s].ballot && COUNTS(disk[d].votes[s]) ->
          found[s].ballot = disk[d].votes[s].ballot;
          found[s].entry = disk[d].votes[s].entry
       :: else
       fi
     }
  :: else
  fi
}

inline accept(d) {
#ifdef ACCEPTED_BEFORE_WRITE
  send_then_write();
#else
  write_then_send();
#endif
  printf("directory %d accepts %d in slot %d: ballot %d, written %d, sent %d\n",
         d, proposed[slot], slot, ballot, writes, sends);
  if :: writes -> store(d, slot, ballot, proposed[slot]) :: else fi;
  witness(crash_before_accepted_is_sent, !sends);
  if
  :: sends && ADMITTED(d, leader) && !IS_QUORUM(accepted[slot], EPOCH(ballot)) ->
     accepted[slot] = accepted[slot] | BIT(NUMBER(d));
     if :: IS_QUORUM(accepted[slot], EPOCH(ballot)) -> choose(d) :: else fi
  :: else
  fi
}

/* The vote of `d` has completed a quorum. */
inline choose(d) {
  printf("%d is chosen in slot %d\n", proposed[slot], slot);
  require(one_entry_per_slot, chosen[slot] == NONE || chosen[slot] == proposed[slot]);
  require(entries_keep_epoch,
          proposed[slot] == NO_OP || EPOCH(ballot) == (proposed[slot] == CHANGE -> 0 : EPOCH(proposed[slot])));
  witness(entry_chosen_again, chosen[slot] == proposed[slot]);
  witness(chosen_during_later_election, disk[THIRD].promised > ballot && EPOCH(disk[THIRD].promised) == EPOCH(ballot));
  witness(new_members_choose, EPOCH(ballot));
  witness(joiner_completes_quorum, JOINS(d));
  witness(joiner_leads, JOINS(leader));
  witness(change_interrupted, proposed[slot] != CHANGE && disk[THIRD].votes[slot].entry == CHANGE);
  witness(old_members_choose_after_new, !EPOCH(ballot) && chosen[SLOTS - 1] != NONE && old_end < SLOTS);
#ifdef LOST_DISK
  witness(chosen_after_disk_loss, disk_lost);
#endif
  if :: chosen[slot] == NONE -> chosen[slot] = proposed[slot] :: else fi;
  if :: proposed[slot] == CHANGE && change_end == 0 -> change_end = slot + 1 :: else fi;
  if :: !EPOCH(ballot) && slot >= old_end -> old_end = slot + 1 :: else fi;
  require(change_divides_log,
          (EPOCH(ballot) -> change_end > 0 && slot >= change_end : change_end == 0 || old_end == change_end));
  accepted[slot] = MEMBERS(EPOCH(ballot))     /* who formed the quorum no longer matters: this merges states */
}

/* --- learner ----------------------------------------------------------------------------------------------------- */

inline apply(d, value) {
  s = disk[d].applied;
  printf("directory %d applies %d in slot %d\n", d, value, s);
  require(nodes_apply_the_same, chosen[s] != NONE && (applied_log[s] == NONE || applied_log[s] == value));
  applied_log[s] = value;
  if :: value == CHANGE && epoch_starts == 0 -> epoch_starts = s + 1 :: else fi;
  disk[d].applied++
}

/* The leader's learner has its own acceptor's vote for the next slot, and Accepted from a quorum. */
#define LEARNS \
  (RUNS(leader) && disk[leader].applied < SLOTS && disk[leader].votes[disk[leader].applied].ballot == ballot && \
   EPOCH(ballot) == EPOCH_OF(leader) && IS_QUORUM(accepted[disk[leader].applied], EPOCH(ballot)))

/* The leader's `chosen_upto` covers a follower's next slot, and the follower has voted there under the leader's ballot.
   A leader that has applied a vote with a higher ballot steps down instead of announcing it. */
#define NEXT_VOTE(of, d) disk[of].votes[disk[d].applied]
#ifdef ANY_WATERMARK
#define MATCHES(vote) (vote.ballot > 0)
#else
#define MATCHES(vote) (vote.ballot == ballot)
#endif
#define FOLLOWS(d) \
  (stage == LEADER && RUNS(d) && disk[leader].applied > disk[d].applied && ADMITTED(leader, d) && \
   NEXT_VOTE(leader, d).ballot <= ballot && MATCHES(NEXT_VOTE(d, d)))

/* Any node copies its next slot from any node that has applied it. A joiner does so before it has a vote. */
#define AHEAD(other, d) (disk[other].applied > disk[d].applied)
#define IS_BEHIND(d) (RUNS(d) && (AHEAD(0, d) || AHEAD(1, d) || AHEAD(THIRD, d) || AHEAD(FRESH, d)))
#define SERVES(d) (RUNS(d) && AHEAD(d, node) && MAY_COPY(node, d))

inline copy(node, source) {
  s = disk[node].applied;
  if
  :: disk[node].votes[s].ballot < disk[source].votes[s].ballot ->
     store(node, s, disk[source].votes[s].ballot, disk[source].votes[s].entry)
  :: else
  fi;
  witness(joiner_copies_before_change, JOINS(node) && change_end == 0);
  witness(learns_from_unknown_node, !ADMITTED(source, node));
  apply(node, disk[source].votes[s].entry)
}

inline catch_up(node, source) {
  if
  :: pick(source, SERVES);
     d_step {
       copy(node, source);
#if CONCURRENT == 1
       sort_founders();
#endif
       source = 0
     }
  :: else
  fi
}

/* --- proposer ---------------------------------------------------------------------------------------------------- */

/* `recover_entries` of core/members/membership.py, followed by the leader's own entries. It decides all slots at once;
   each is sent whenever the search likes, or never. `slot` is where the operator's change goes, if the leader gets that
   far. */
inline lead() {
  last = from;          /* one past the last slot that is proposed again */
  highest_after = 0;
  s = SLOTS;
  do
  :: s > from ->
     s--;
     proposed[s] = found[s].entry;
     if :: found[s].entry != NONE && last == from -> last = s + 1 :: else fi;
     if
#ifdef NO_NO_OP_RULE
     :: found[s].entry == CHANGE -> last = s + 1
#else
     :: found[s].entry == CHANGE && found[s].ballot > highest_after -> last = s + 1
     :: found[s].entry == CHANGE && found[s].ballot <= highest_after ->
        proposed[s] = NO_OP;
        witness(no_op_replaces_change, true)
#endif
     :: else
     fi;
     if :: found[s].ballot > highest_after -> highest_after = found[s].ballot :: else fi;
     found[s].ballot = 0; found[s].entry = NONE
  :: else -> break
  od;
  for (s : from .. SLOTS - 1) {
    witness(change_recovered, s < last && proposed[s] == CHANGE);
    if
    :: s < last -> proposed[s] = (proposed[s] == NONE -> NO_OP : proposed[s])
#ifndef PROPOSE_AFTER_CHANGE
    :: s >= last && s > from && (proposed[s - 1] == CHANGE || proposed[s - 1] == NONE) -> proposed[s] = NONE
#endif
    :: else -> proposed[s] = (s == slot && !EPOCH(ballot) -> CHANGE : ballot)
    fi
  };
  promises = 0; from = 0; slot = 0;
  stage = LEADER
}

mtype = { FOLLOWER, PREPARING, LEADER }

#ifdef CRASHES
#define pick_crash() if :: crashes = false :: !crashed -> crashes = true; crashed = true fi
#else
#define pick_crash() skip
#endif

/* Founders 0 and 1 are interchangeable, so the first term need not be tried on both. */
#ifdef PROGRESS
#define FAULTY_TERMS (TERMS - 1)
#else
#define FAULTY_TERMS TERMS
#endif
#define STANDS(d) (stage == FOLLOWER && term <= FAULTY_TERMS && RUNS(d) && (term > 1 || (d) != 1))
#define PROMISES(d) (stage == PREPARING && !HAS(promises, NUMBER(d)) && HANDLES(d))
#define ACCEPTS(d) (HANDLES(d) && (disk[d].votes[slot].ballot != ballot || !HAS(accepted[slot], NUMBER(d))))

inline end_term() {
  for (s : 0 .. SLOTS - 1) { proposed[s] = NONE; accepted[s] = 0; found[s].ballot = 0; found[s].entry = NONE };
  stage = FOLLOWER; leader = 0; ballot = 0; from = 0; promises = 0; crashed = false;
  term = term + CONCURRENT
}

/* --- progress ---------------------------------------------------------------------------------------------------- */

/* The directories in `healed` lose no more messages, and the others are gone for good. Each in turn catches up and
   stands for election. Two rounds are enough: the old members may have to choose the change again first. */
hidden byte turn, knows_change, is_served;
#define HEALED(d) (HAS(healed, d) && RUNS(d))
#define RUNNING (HEALED(0) + 2 * HEALED(1) + 4 * HEALED(THIRD) + 8 * HEALED(FRESH))
#define HAS_MAJORITY(epoch) (2 * SIZE(RUNNING & VOTERS(epoch)) > SIZE(VOTERS(epoch)))

inline heal() {
  printf("only the directories in the set %d heal\n", healed);
  knows_change = false; is_served = false;
  for (node : 0 .. 3) { knows_change = knows_change || (HEALED(node) && EPOCH_OF(node)) };
  turn = 0;
  do
  :: turn < 8 && !is_served && (HAS_MAJORITY(0) || HAS_MAJORITY(1)) ->
    for (node : 0 .. 3) {
      for (peer : 0 .. 3) {
        do :: HEALED(node) && HEALED(peer) && SERVES(peer) -> copy(node, peer) :: else -> break od
      };
      /* By now, the acceptor has heard of the change. */
      if :: EPOCH_OF(node) && disk[node].promised < EPOCH_STEP -> disk[node].promised = EPOCH_STEP :: else fi
    };
    leader = turn % 4; from = disk[leader].applied; ballot = EPOCH_OF(leader) * EPOCH_STEP + term;
    if
    :: HEALED(leader) && from < SLOTS && HANDLES(leader) ->
       for (peer : 0 .. 3) { if :: HEALED(peer) && HANDLES(peer) -> prepare(peer) :: else fi };
       if :: IS_QUORUM(promises, EPOCH(ballot)) -> slot = SLOTS; lead() :: else fi;
       for (slot : 0 .. SLOTS - 1) {
         for (peer : 0 .. 3) {
           if :: proposed[slot] != NONE && HEALED(peer) && HANDLES(peer) -> accept(peer) :: else fi
         };
         if :: stage == LEADER && LEARNS -> apply(leader, proposed[disk[leader].applied]) :: else fi
       }
    :: else
    fi;
    is_served = is_served || (HEALED(leader) && disk[leader].applied == SLOTS);
    end_term();
    turn++
  :: else -> break
  od;
  /* The conditions of P12: a majority of the current members, and of the former ones if none knew of the change. */
  require(majority_serves, is_served || !HAS_MAJORITY(change_end > 0) || !(knows_change || HAS_MAJORITY(0)));
  witness(serves_without_old_majority, is_served && !HAS_MAJORITY(0));
  /* Nothing follows, so merge all final states. */
  for (node : 0 .. 3) {
    for (s : 0 .. SLOTS - 1) {
      disk[node].votes[s].ballot = 0; disk[node].votes[s].entry = NONE; chosen[s] = NONE; applied_log[s] = NONE
    };
    disk[node].promised = 0; disk[node].applied = 0
  };
  change_end = 0; old_end = 0; epoch_starts = 0; healed = 0; term = TERMS
}

/* One process runs every CONCURRENT-th term, on whichever node stands for election. */
active [CONCURRENT] proctype proposer() {
  byte term = _pid + 1;
  mtype stage = FOLLOWER;
  byte leader, ballot, from, promises, proposed[SLOTS], accepted[SLOTS];
  Vote found[SLOTS];
  bool crashed;         /* at most one crash cuts a step of this term short */
  byte node, peer, slot, told, healed; bool crashes;        /* one step's choices, cleared after it to merge states */
end:
  do
  /* Stand for election. The proposer knows what any earlier report of its learner said: later ones may be waiting in
     its inbox. `from` is the applied slot in that report, `told` the one that its membership belongs to. */
  :: atomic {
       pick(leader, STANDS);
       do :: from < disk[leader].applied -> from++ :: break od;
       told = from;
#ifdef SPLIT_PROGRESS
       do :: told > 0 -> told-- :: break od;
#endif
       d_step {
         ballot = EPOCH_AFTER(told) * EPOCH_STEP + term;
         told = 0;
         if
         :: from < SLOTS && HANDLES(leader) ->
            printf("directory %d stands for election with ballot %d, from slot %d\n", leader, ballot, from);
            prepare(leader);          /* its own acceptor promises first */
            stage = PREPARING
         :: else -> leader = 0; ballot = 0; from = 0
         fi
       }
     }
  /* Nodes catch up before any term. */
  :: atomic { stage == FOLLOWER -> if :: pick(node, IS_BEHIND); catch_up(node, peer); node = 0 :: else fi }
  /* Phase 1. */
  :: atomic {
       pick(peer, PROMISES);
       pick_crash();
       d_step { prepare(peer); peer = 0; crashes = false };
       if
       :: IS_QUORUM(promises, EPOCH(ballot)) -> select (slot : 0 .. SLOTS); d_step { lead() }
       :: else
       fi
     }
  /* Phase 2. A change waits until no slot before it is open; if the leader's disk is lost, it may be in flight. */
  :: atomic {
       stage == LEADER ->
       do :: slot < SLOTS - 1 -> slot++ :: break od;
       if
       :: proposed[slot] != NONE && (proposed[slot] != CHANGE || disk[leader].applied >= slot || !RUNS(leader)) ->
          if
          :: pick(peer, ACCEPTS); pick_crash(); d_step { accept(peer); peer = 0; crashes = false }
          :: else
          fi
       :: else
       fi;
       slot = 0
     }
  :: d_step { stage == LEADER && LEARNS -> apply(leader, proposed[disk[leader].applied]) }
#ifndef CRASHES
  /* A follower learns from `chosen_upto`. With crashes, that would only make the largest search longer. */
  :: atomic {
       pick(peer, FOLLOWS);
       d_step { witness(follower_applies, true); apply(peer, NEXT_VOTE(peer, peer).entry); peer = 0 }
     }
#endif
#ifdef PROGRESS
  :: atomic { stage == FOLLOWER -> select (healed : 3 .. 15); d_step { heal() }; break }
#endif
  /* The term's last message is delivered or lost. */
  :: d_step {
       stage != FOLLOWER && term + CONCURRENT <= TERMS ->
#if CONCURRENT == 1
       sort_founders();
#endif
       end_term()
     }
  od
}

#ifdef LOST_DISK
active proctype lose_disk() {
  d_step {
    for (s : 0 .. SLOTS - 1) { disk[THIRD].votes[s].ballot = 0; disk[THIRD].votes[s].entry = NONE };
    disk[THIRD].promised = 0; disk[THIRD].applied = 0;
    printf("directory %d is lost\n", THIRD);
    disk_lost = true
  }
}
#endif
