/*
 * A lease that the voters grant, so that it depends neither on a leader nor on a disk. lease.sh checks this model.
 *
 * src/reconcile/lease_grants.rs and leader/last_grants.rs follow these rules, and say where they are stricter. The model
 * includes the renewal by the leader (leader/peer_leases.rs) as the time before `hafen upgrade --finish`.
 *
 * Properties
 *
 *   - When the log commits the expiry of a node's lease, that lease has run out on the node.
 *   - The node does not get it back before it has applied the expiry. OWN_JOIN has the one exception.
 *   - Without a leader, and while nothing is committed or applied, a node keeps its lease as long as it exchanges
 *     heartbeats with any quorum. It must not be suspect, and each node may be one entry behind (-DKEPT).
 *
 * Protocol
 *
 * Each rule has a name, and -DWITHOUT=NAME removes it. Rules marked * are from feature level 5. "State" and "voters"
 * are those that a node has *applied*. A quorum is a majority of the voters. Expiry means `LeaseCommand::Expire` or
 * `WatchdogElapsed`. No command and no stored field changes.
 *
 * Heartbeats keep their fields. A *grant* is the field `acknowledged`, set to the newest heartbeat that the sender has
 * heard from a node. A *report* is the `age_ms` about a node, with the `applied_index` of the same datagram.
 *
 *   NEW_VERSION       Grants are sent in datagrams of version 4. In earlier versions the field remains the leader's
 *                     acknowledgement, which renews a lease by itself. Level 6 reads both, whatever it has applied.
 *   SAME_STATE        The grants and the `applied_index` of a datagram come from one state.
 *   FROM_START *      After the start of a daemon, `age_ms` counts from that start.
 *
 * A voter grants to another node, or to itself, only if all of these hold:
 *
 *   FINISHED          Its state has the finished upgrade. From then on it acknowledges nothing as the leader.
 *   NOT_SUSPECT       In its state, that boot is online or joining.
 *   KNOWS_VOTERS      The node's heartbeat shows that it has applied the last but one of the entries that changed the
 *                     voters in this state. Any later index will do in place of that one.
 *   REPLAYED_SUSPECT  It has applied each `Suspect` again that an earlier daemon on this machine had applied,
 *   REPLAYED_CHANGE   and each change of the voters. The commit index is stored late, so a restart can undo them. It is
 *                     enough to wait for all such entries in the log, once src/log/admission has found it complete.
 *   ADMITTED          It has applied the entry that admitted its machine.
 *
 * A node renews its lease, which never becomes shorter by that:
 *
 *   GRANT_QUORUM      The lease begins with the newest heartbeat such that a quorum has granted it or a later one.
 *   JOINT             In a joint configuration, a quorum is a majority of the old voters and one of the new voters.
 *   FROM_SENDING *    The lease counts from when that heartbeat was sent.
 *   INCARNATION *     A grant counts only for the run of the daemon that it names.
 *   OWN_SUSPICION     The node counts no grants while its own state has this boot as suspect.
 *   OWN_JOIN *        A Join ends a suspicion even if the node has not applied the expiry. So until a daemon has
 *                     applied its Join, it adds no address. It only extends those that are left, and pets the watchdog.
 *
 * The leader proposes the expiry for a suspect node other than itself. In a state with the finished upgrade:
 *
 *   REPORT_APPLIED    A report counts if its sender has applied the suspicion. That voter has granted no heartbeat that
 *                     was sent after the report's arrival minus its age. The leader keeps the earliest such time of
 *                     each voter, itself included, so it does not matter if they hear the node again.
 *   NEW_REPORTS       It forgets these times when the suspicion ends or gets another number.
 *   REPORT_QUORUM     The lease must have passed since the times of a quorum without the node,
 *   FROM_TERM *       and since the leader applied its `LeaderStart`,
 *   FROM_OWN_ACK *    and since its last acknowledgement before the upgrade was finished,
 *   FROM_CHANGE       and since it last applied a change of the voters.
 *   MARGIN *          The leader waits longer than the node's lease lasts, by the drift of the clocks.
 *
 * The log and its leader:
 *
 *   SAME_SUSPICION *  An expiry is refused unless it names the current suspicion.
 *   EXPIRY_KNOWN *    After an expiry, the leader clears the suspicion only when the node has applied the expiry.
 *   RENUMBER *        An expiry gives the suspicion a new number, so that an earlier `ClearSuspicion` is refused.
 *   ONE_VOTER *       A change adds or removes one voter.
 *   CHANGE_APPLIED    A change begins only when the previous one is complete, and a quorum has shown in its heartbeats
 *                     that it has applied all of it. A leader of level 6 also waits before the upgrade is finished.
 *
 * Why it is safe: a node that renews has not applied the suspicion. If its voters differ from the leader's by at most
 * one change, its quorum shares a voter with the quorum of reports. Otherwise it shares one with the quorum of
 * CHANGE_APPLIED, which refuses it.
 *
 * Left out
 *
 * Raft is a list of committed entries, which each node applies at its own pace. One lease is checked, of one boot, with
 * a fixed duration. There is no `hafen recover`, no pair that continues alone or renews by its shared disk, no paused
 * holder, and no disk that loses entries.
 */

/* The size of a configuration. Node 0 is the one whose lease is checked, and node 1 leads at first. */
#ifndef NODES
#define NODES 3
#endif
#ifndef VOTERS /* The first voters, with one bit for each node. */
#define VOTERS 7
#endif
#ifndef ENTRIES /* The length of the log. */
#define ENTRIES 3
#endif
#ifndef SUSPICIONS
#define SUSPICIONS 1
#endif
#ifndef CLEARING /* 0: only a Join ends a suspicion. */
#define CLEARING 1
#endif
#ifndef CHANGES /* Changes of the voters, of two entries each. */
#define CHANGES 0
#endif
#ifndef CHANGING /* The nodes that may get or lose their vote. */
#define CHANGING 31
#endif
#ifndef RESTARTS /* Restarts of daemons, and replacements of machines. */
#define RESTARTS 0
#endif
#ifndef RESTARTING /* The nodes to which that may happen. */
#define RESTARTING 31
#endif
#ifndef ELECTIONS /* Not counting those after a restart of the leader. */
#define ELECTIONS 0
#endif
#ifndef UPGRADE /* 1: the cluster begins before `hafen upgrade --finish`. */
#define UPGRADE 0
#endif
#ifndef LEASE /* In ticks of the holder's clock. */
#define LEASE 1
#endif
#ifndef LATE_GRANTS /* 1: hearing a heartbeat and granting it are two steps, which takes many more states. */
#define LATE_GRANTS 0
#endif
#ifndef DRIFT /* 1: the holder's clock may miss every second tick. */
#define DRIFT 0
#endif

/* The rules. lease.sh fails unless it removes each of them. */
#define FINISHED 1
#define NOT_SUSPECT 2
#define KNOWS_VOTERS 3
#define REPLAYED_SUSPECT 4
#define REPLAYED_CHANGE 5
#define ADMITTED 6
#define NEW_VERSION 7
#define SAME_STATE 8
#define FROM_START 9
#define GRANT_QUORUM 10
#define JOINT 11
#define FROM_SENDING 12
#define INCARNATION 13
#define OWN_SUSPICION 14
#define OWN_JOIN 15
#define REPORT_APPLIED 16
#define REPORT_QUORUM 17
#define NEW_REPORTS 18
#define FROM_TERM 19
#define FROM_OWN_ACK 20
#define FROM_CHANGE 21
#define MARGIN 22
#define SAME_SUSPICION 23
#define EXPIRY_KNOWN 24
#define RENUMBER 25
#define ONE_VOTER 26
#define CHANGE_APPLIED 27

#ifndef WITHOUT
#define WITHOUT 0
#endif
#define uses(rule) (WITHOUT != rule)
#define requires(rule, condition) (WITHOUT == rule || (condition))

#define WAIT (uses(MARGIN) -> LEASE * (1 + DRIFT) : LEASE)
#define HOLDER 0
#define NONE 255
#define bit_of(node) (1 << (node))
#define count(set) (((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1) + ((set) >> 3 & 1) + ((set) >> 4 & 1))
#define is_majority(set, voters) (2 * count((set) & (voters)) > count(voters))
#define is_quorum(set, state) (is_majority(set, state.old_voters) && is_majority(set, state.voters))
#define each_node for (n : 0 .. NODES - 1)

/* The state after an entry. An index of 0 means that there is no such entry. */
typedef ClusterState {
    bool is_finished;
    byte suspicion;       /* The number of the holder's suspicion, which is the index of its entry. */
    bool is_expired;      /* The lease has expired during this suspicion. */
    byte old_voters;      /* They differ from `voters` only in a joint configuration. */
    byte voters;
    byte change;          /* The last entry that changed the voters, */
    byte previous_change; /* and the one before it. */
    byte must_replay      /* The last entry that is a Suspect or changed the voters. */
}

/* The committed log, as the state after each entry. */
ClusterState states[ENTRIES + 1];
byte last;
byte expiry; /* The index of the last expiry. */
#define newest states[last]
#define state_of(node) states[applied[node]]

/* Each node. */
byte applied[NODES];
byte reported[NODES];    /* The highest applied index that its heartbeats have shown. */
byte grants_from[NODES]; /* After a start: the index that it must apply before it grants. */
byte age[NODES];         /* The ticks since it last heard the holder. */

/* The holder. Times are the ticks that are left on its clock. */
byte lease;
byte heard[NODES]; /* What a grant of the newest heartbeat that each node has heard would give. */
byte grant[NODES]; /* The newest grant of each node, under way or received. */
byte ack;          /* The newest acknowledgement of a leader, under way or received. */
byte joined_at;    /* The index of this daemon's Join. */
bool missed_tick;
byte ever_granted; /* Used only without INCARNATION. */

/* The leader. */
byte leader = 1;
byte counted;          /* The ticks since the earliest time from which it may count. */
byte has_report;       /* One bit for each node. */
byte waited[NODES];    /* The ticks since that node last heard the holder, by its reports. */
byte proposed_expiry;  /* The suspicion that a command names, while the command is under way. */
byte proposed_clearing;

/* How many there have been. */
byte suspicions, changes, restarts, elections;

bool is_stalled; /* Only `stall` takes steps. */

/* They have a meaning only within one step. */
hidden byte n, set, ticks;

#define has_joined (applied[HOLDER] >= joined_at)
#define granting_state(node) states[applied[node] - (!uses(SAME_STATE) && applied[node] > 0)]
#define may_grant(node) ( \
    requires(FINISHED, state_of(node).is_finished) && \
    requires(NOT_SUSPECT, !granting_state(node).suspicion) && \
    requires(KNOWS_VOTERS, applied[HOLDER] >= state_of(node).previous_change) && \
    applied[node] >= grants_from[node])
#define may_restart(node) (!is_stalled && restarts < RESTARTS && (RESTARTING & bit_of(node)))
#define has_room (last < ENTRIES)
#define awaits_expiry (leader != NONE && leader != HOLDER && state_of(leader).suspicion && !state_of(leader).is_expired)

inline append() {
    last++;
    newest.is_finished = states[last - 1].is_finished;
    newest.suspicion = states[last - 1].suspicion;
    newest.is_expired = states[last - 1].is_expired;
    newest.old_voters = states[last - 1].old_voters;
    newest.voters = states[last - 1].voters;
    newest.change = states[last - 1].change;
    newest.previous_change = states[last - 1].previous_change;
    newest.must_replay = states[last - 1].must_replay
}

inline append_voters(toggled) {
    append();
    newest.old_voters = newest.voters;
    newest.voters = newest.voters ^ toggled;
    newest.previous_change = newest.change;
    newest.change = last;
    newest.must_replay = (uses(REPLAYED_CHANGE) -> last : newest.must_replay)
}

inline end_suspicion() {
    append();
    newest.suspicion = 0;
    newest.is_expired = false
}

inline forget_reports() {
    each_node { waited[n] = 0 }
    has_report = 0
}

inline note_applied(node) {
    reported[node] = (applied[node] > reported[node] -> applied[node] : reported[node]);
    grants_from[node] = (applied[node] >= grants_from[node] -> 0 : grants_from[node])
}

inline apply_next(node) {
    applied[node]++;
    note_applied(node);
    if
    :: node == leader ->
        if
        :: uses(NEW_REPORTS) && state_of(node).suspicion != states[applied[node] - 1].suspicion -> forget_reports()
        :: else
        fi;
        if
        :: uses(FROM_CHANGE) && state_of(node).change == applied[node] -> counted = 0
        :: !uses(FROM_OWN_ACK) && state_of(node).is_finished && !states[applied[node] - 1].is_finished -> counted = WAIT
        :: else
        fi
    :: else
    fi
}

inline start_daemon(node) {
    restarts++;
    if
    :: node == HOLDER ->
        /* The lease stays: the kernel has the lifetimes of the addresses, and the watchdog runs on. */
        joined_at = NONE;
        ack = 0;
        each_node { heard[n] = 0; grant[n] = (ever_granted & bit_of(n) -> LEASE : 0) }
    :: else -> heard[node] = 0; age[node] = (uses(FROM_START) -> 0 : WAIT)
    fi;
    if
    :: node == leader -> leader = NONE; counted = 0; forget_reports()
    :: else
    fi
}

/* The holder takes a renewal that leaves it this many ticks. */
inline renew(left) {
    lease = (left > lease -> left : lease);
    /* The exception does not apply to `WatchdogElapsed`, because no Join of that boot can follow it. */
    assert(applied[HOLDER] >= expiry || (uses(OWN_JOIN) && !has_joined && !newest.is_expired));
#ifdef RETURNS /* Must fail, or no node would ever get its lease back. */
    assert(!expiry || !has_joined)
#endif
}

inline count_grants() {
    for (ticks : 1 .. LEASE) {
        set = (may_grant(HOLDER) -> bit_of(HOLDER) : 0);
        each_node { set = set | (grant[n] >= ticks -> bit_of(n) : 0) }
        if
        :: is_quorum(set, state_of(HOLDER)) ||
           (!uses(GRANT_QUORUM) && 2 * count(set & state_of(HOLDER).voters) >= count(state_of(HOLDER).voters) - 1) ||
           (!uses(JOINT) && is_majority(set, state_of(HOLDER).old_voters)) ||
           (!uses(NEW_VERSION) && !state_of(HOLDER).is_finished && set) -> renew(ticks)
        :: else
        fi
    }
    skip /* spin refuses a loop at the end of a d_step. */
}

inline hear(node) {
    age[node] = 0;
    heard[node] = LEASE
}

inline send_grant(node) {
    grant[node] = (heard[node] > grant[node] -> heard[node] : grant[node]);
    heard[node] = 0;
    ever_granted = (uses(INCARNATION) -> 0 : ever_granted | bit_of(node))
}

inline tick_of_others() {
    each_node {
        age[n] = age[n] + (age[n] < WAIT);
        waited[n] = waited[n] + ((has_report & bit_of(n)) && waited[n] < WAIT)
    }
    counted = counted + (leader != NONE && counted < WAIT)
}

inline tick_of_holder() {
    each_node {
        heard[n] = heard[n] - (heard[n] > 0);
        grant[n] = grant[n] - (uses(FROM_SENDING) && grant[n] > 0)
    }
    ack = ack - (ack > 0);
    lease = lease - (lease > 0)
}

/* Each step is atomic, and none has to be taken. So a message may be lost, and a node may stall, for any time. */
proctype daemon(byte me) {
    do
    :: d_step { !is_stalled && applied[me] < last -> apply_next(me) }

    /* A heartbeat arrives at once. A late one would give a shorter lease and a later expiry. */
#if LATE_GRANTS
    :: d_step { !is_stalled && me != HOLDER -> hear(me) }
    :: d_step { !is_stalled && heard[me] > 0 && may_grant(me) -> send_grant(me) }
#else
    :: d_step { !is_stalled && me != HOLDER && may_grant(me) -> hear(me); send_grant(me) }
#endif

    /* A report reaches the leader. */
    :: d_step {
        !is_stalled && me != HOLDER && awaits_expiry &&
        requires(REPORT_APPLIED, applied[me] >= state_of(leader).suspicion) ->
        has_report = has_report | bit_of(me);
        waited[me] = (age[me] > waited[me] -> age[me] : waited[me])
    }

    /* The node is elected, and applies its LeaderStart. The log refuses the commands of earlier leaders from now on. */
    :: d_step {
        !is_stalled && (leader == NONE || elections < ELECTIONS) ->
        elections = elections + (leader != NONE);
        leader = me;
        applied[me] = last;
        note_applied(me);
        counted = (uses(FROM_TERM) -> 0 : WAIT);
        forget_reports();
        proposed_expiry = 0;
        proposed_clearing = 0
    }

    /* The daemon restarts. The commit index is stored late, so its state may be any earlier one. */
    :: atomic {
        d_step {
            may_restart(me) ->
            if
            :: state_of(me).must_replay > grants_from[me] -> grants_from[me] = state_of(me).must_replay
            :: else
            fi;
            start_daemon(me)
        }
        do
        :: applied[me] > 0 -> applied[me]--
        :: break
        od;
        note_applied(me)
    }

    /* Another machine takes the name of a removed member, and replays the log from its beginning. */
    :: d_step {
        may_restart(me) && me != HOLDER && !((newest.old_voters | newest.voters) & bit_of(me)) ->
        applied[me] = 0;
        grants_from[me] = (uses(ADMITTED) -> last : 0);
        start_daemon(me)
    }

    /* The log commits a joint configuration that adds or removes this voter. A leader of release cf31b3a does not wait
     * for the previous change. */
    :: d_step {
        !is_stalled && has_room && changes < CHANGES && newest.old_voters == newest.voters &&
        (CHANGING & bit_of(me)) && newest.voters != bit_of(me) ->
        set = 0;
        each_node { set = set | (reported[n] >= newest.change -> bit_of(n) : 0) }
        if
        :: requires(CHANGE_APPLIED, is_quorum(set, newest)) || !newest.is_finished ->
            changes++;
            set = (uses(ONE_VOTER) -> bit_of(me) : newest.voters ^ bit_of(me));
            append_voters(set)
        :: else
        fi
    }
    od
}

#ifdef KEPT
/* From now on there is no leader, and nothing is committed or applied. In each tick, any quorum hears the holder.
 * This needs three nodes, and a LEASE of 2. */
proctype stall() {
    byte hearing;
    d_step {
        set = 0;
        each_node { set = set | (applied[n] + 1 >= last && !grants_from[n] -> bit_of(n) : 0) }
        is_stalled = (set == bit_of(NODES) - 1);
        leader = (is_stalled -> NONE : leader)
    }
    do
    :: atomic {
        is_stalled ->
        select (hearing : 0 .. 7);
        d_step {
            if
            :: is_quorum(hearing, newest) && is_quorum(hearing, state_of(HOLDER)) ->
                for (n : 1 .. NODES - 1) {
                    if
                    :: (hearing & bit_of(n)) && may_grant(n) -> hear(n); send_grant(n)
                    :: else
                    fi
                }
                count_grants();
                tick_of_others();
                tick_of_holder();
                assert(lease > 0)
            :: else
            fi;
            hearing = 0
        }
    }
    od
}
#endif

init {
    atomic {
        d_step {
            states[0].is_finished = !UPGRADE;
            states[0].old_voters = VOTERS;
            states[0].voters = VOTERS;
            each_node { age[n] = WAIT }
            counted = WAIT
        }
        each_node { run daemon(n) }
#ifdef KEPT
        run stall()
#endif
    }
    do
    /* Time passes. A slower clock at any other node would only delay an expiry. */
    :: d_step { !is_stalled -> tick_of_others(); tick_of_holder(); missed_tick = false }
    :: d_step { !is_stalled && DRIFT && !missed_tick -> tick_of_others(); missed_tick = true }

    :: d_step { !is_stalled && requires(OWN_SUSPICION, !state_of(HOLDER).suspicion) -> count_grants() }

    /* The renewal of level 5. A leader renews its own lease even while it is suspect. */
    :: d_step {
        !is_stalled && leader != NONE && !state_of(leader).is_finished &&
        (leader == HOLDER || !state_of(leader).suspicion) ->
        age[leader] = (leader == HOLDER -> WAIT : 0);
        ack = LEASE;
        counted = 0
    }
    :: d_step { !is_stalled && ack > 0 -> renew(ack) }

    /* The leader decides. Its commands may be committed at any later time. */
    :: d_step {
        !is_stalled && awaits_expiry && counted >= WAIT ->
        set = 0;
        each_node { set = set | (waited[n] >= WAIT -> bit_of(n) : 0) }
        if
        :: !state_of(leader).is_finished || is_quorum(set, state_of(leader)) || (!uses(REPORT_QUORUM) && set) ->
#ifdef EXPIRES /* Must fail, or the rules would be safe only because no lease expires. */
            assert(!(newest.is_finished && applied[leader] == last && changes == CHANGES && restarts == RESTARTS));
#endif
            proposed_expiry = state_of(leader).suspicion
        :: else
        fi
    }
    :: d_step {
        !is_stalled && CLEARING && has_room && leader != NONE && state_of(leader).suspicion &&
        requires(EXPIRY_KNOWN, !state_of(leader).is_expired || reported[HOLDER] >= expiry) ->
        proposed_clearing = state_of(leader).suspicion
    }

    /* The log commits. It may suspect the holder at any time, so safety does not depend on failure detection. */
    :: d_step {
        !is_stalled && has_room && !newest.suspicion && suspicions < SUSPICIONS ->
        suspicions++;
        append();
        newest.suspicion = last;
        newest.must_replay = (uses(REPLAYED_SUSPECT) -> last : newest.must_replay)
    }
    :: d_step {
        !is_stalled && has_room && proposed_expiry && newest.suspicion && !newest.is_expired &&
        requires(SAME_SUSPICION, proposed_expiry == newest.suspicion) ->
        assert(lease == 0);
        proposed_expiry = 0;
        append();
        expiry = last;
        newest.is_expired = true;
        newest.suspicion = (uses(RENUMBER) -> last : newest.suspicion)
    }
    :: d_step {
        !is_stalled && has_room && proposed_clearing && proposed_clearing == newest.suspicion ->
        proposed_clearing = 0;
        end_suspicion()
    }
    :: d_step { !is_stalled && has_room && joined_at == NONE -> end_suspicion(); joined_at = last }
    :: d_step { !is_stalled && has_room && newest.old_voters != newest.voters -> append_voters(0) }
    :: d_step { !is_stalled && has_room && !newest.is_finished -> append(); newest.is_finished = true }
    od
}
