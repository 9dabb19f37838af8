------------------------------- MODULE Copies -------------------------------
(* Voters that come back on a copy of their data directory.

   The copy may lack votes and entries that the voter promised after it was
   taken.  Until the node has confirmed them with the others it is muted: it
   takes part in nothing.  This module is the rule for copied directories in
   docs/internals/design.md; `Without` takes out one of its
   conditions.

   An answer here is one to a claim: who gives it refuses the original from then
   on.  The original may be put back before, with a new process on it: that is
   the process beside the copy below.

   The answers to a question are given one by one, with other actions between
   them.  A round that fails is a round that never ends here.                 *)
EXTENDS Replicas

CONSTANTS Copied,  \* voters of whose directory a copy is taken once, at any moment
          Early,   \* a directed search: all copies are from the first state
          Moved,   \* voters that end in order before their directory is copied or moved
          Beside,  \* the process of the original directory runs on beside that of the copy
          Returns, \* how many starts on a copy there are
          Without

VARIABLES copy,    \* server -> {} or {its state when the directory was copied}
          returns,
          muted,
          heard,   \* server -> who has answered its questions
          top,     \* server -> from the answers: the highest term and end of a log, and whom to ask
          need,    \* server -> the end of a log up to which it is recovering
          old      \* server -> {} or {the state of the process that runs on beside it}
mine == <<copy, returns, muted, heard, top, need, old>>
vars == <<base, mine>>

None == [t |-> 0, n |-> 0]
End(l) == [t |-> LastTerm(l), n |-> Len(l)]
AtLeast(a, b) == a.t > b.t \/ (a.t = b.t /\ a.n >= b.n)
Higher(a, b) == IF AtLeast(a, b) THEN a ELSE b
Max(a, b) == IF a > b THEN a ELSE b
NoAnswers == [term |-> 0, end |-> None, ask |-> {}]
State(s) == [term |-> term[s], vote |-> vote[s], log |-> log[s], need |-> need[s]]

CopyInit ==
  /\ returns = 0
  /\ muted = [s \in Server |-> FALSE]
  /\ heard = [s \in Server |-> {}]
  /\ top = [s \in Server |-> NoAnswers]
  /\ need = [s \in Server |-> None]
  /\ old = [s \in Server |-> {}]
Init == /\ BaseInit /\ CopyInit
        /\ copy = [s \in Server |-> IF Early /\ s \in Copied THEN {State(s)} ELSE {}]

----------------------------------------------------------------------------
(* A copy is taken, and a node is started on it. *)

Take(s) ==
  /\ s \in Copied /\ copy[s] = {} /\ returns < Returns /\ ~Early
  /\ copy' = [copy EXCEPT ![s] = {State(s)}]
  /\ UNCHANGED <<base, returns, muted, heard, top, need, old>>

\* A directory that is only moved is a copy of the present state.
Return(s) ==
  /\ returns < Returns
  /\ \E c \in copy[s] \cup (IF s \in Moved THEN {State(s)} ELSE {}) :
       /\ term' = [term EXCEPT ![s] = c.term]
       /\ vote' = [vote EXCEPT ![s] = c.vote]
       /\ log' = [log EXCEPT ![s] = c.log]
       /\ need' = [need EXCEPT ![s] = c.need]
  /\ role' = [role EXCEPT ![s] = "follower"]
  /\ granted' = [granted EXCEPT ![s] = {}]
  /\ returns' = returns + 1
  /\ muted' = [muted EXCEPT ![s] = Without # "muted"]
  /\ heard' = [heard EXCEPT ![s] = {}]
  /\ top' = [top EXCEPT ![s] = NoAnswers]
  /\ old' = [old EXCEPT ![s] = IF Beside THEN {State(s)} ELSE {}]
  /\ copy' = IF returns + 1 = Returns THEN [r \in Server |-> {}] ELSE copy
  /\ UNCHANGED <<acks, committed, leaders>>

----------------------------------------------------------------------------
(* It asks the others. *)

\* The end of the log that s answers with: also what it is still recovering.
EndOf(s) == IF Without = "recovery told" THEN End(log[s]) ELSE Higher(End(log[s]), need[s])
\* Whom s follows or voted for in its present term.
Follows(s) == ({vote[s]} \cup {a.to : a \in {b \in acks : b.from = s /\ b.t = term[s]}}) \cap Server
Names(s) == Voters(ConfigOf(log[s])) \cup IF Without = "leader asked" THEN {} ELSE Follows(s)

Answer(s, w) ==
  /\ s # w /\ muted[w] /\ s \notin heard[w]
  /\ muted[s] => {s, w} \subseteq Moved \/ Without = "originals only"
  /\ heard[w] = {} \/ term[s] = top[w].term \/ w \in Moved \/ Without = "same term"
  /\ heard' = [heard EXCEPT ![w] = @ \cup {s}]
  /\ top' = [top EXCEPT ![w] = [term |-> Max(@.term, term[s]), end |-> Higher(@.end, EndOf(s)),
                                  ask |-> @.ask \cup Names(s)]]
  /\ UNCHANGED <<base, copy, returns, muted, need, old>>

\* A node that was the only voter knows nobody to ask: it waits for a greeting.
Greeted(w) == heard[w] # {} \/ Without = "greeting"
Answered(w) == IF Without = "all answers" THEN Majority(heard[w] \cup {w}, Server)
                                          ELSE top[w].ask \ {w} \subseteq heard[w]

Confirm(w) ==
  /\ muted[w] /\ Greeted(w) /\ Answered(w)
  /\ LET t == IF Without = "term" THEN term[w] ELSE Max(term[w], top[w].term) IN
       /\ term' = [term EXCEPT ![w] = t]
       /\ vote' = [vote EXCEPT ![w] = IF Without # "vote used up" THEN "used up" ELSE IF t > term[w] THEN Nobody ELSE @]
  /\ LET end == Higher(need[w], top[w].end) IN
       need' = [need EXCEPT ![w] = IF Without = "recovery" \/ AtLeast(End(log[w]), end) THEN None ELSE end]
  /\ muted' = [muted EXCEPT ![w] = FALSE]
  /\ heard' = [heard EXCEPT ![w] = {}]
  /\ top' = [top EXCEPT ![w] = NoAnswers]
  /\ old' = IF Without = "claim kept" THEN old ELSE [old EXCEPT ![w] = {}]
  /\ UNCHANGED <<log, role, granted, acks, committed, leaders, copy, returns>>

----------------------------------------------------------------------------
(* It takes part again, and is recovering until it holds what it may have acknowledged. *)

Recover(w) ==
  /\ need[w] # None /\ ~muted[w]
  /\ \/ need[w].n <= Len(log[w]) /\ log[w][need[w].n].t = need[w].t
     \/ \E k \in 1..Len(log[w]) : log[w][k].t > need[w].t /\ (Without # "committed" => IsCommitted(w, k))
  /\ need' = [need EXCEPT ![w] = None]
  /\ UNCHANGED <<base, copy, returns, muted, heard, top, old>>

MayStand(i) == need[i] = None \/ Without = "no campaign"
MayGrant(j, i) == need[j] = None \/ AtLeast(End(log[i]), need[j]) \/ Without = "grants"

----------------------------------------------------------------------------
(* The process of the original runs on, and the copy answers at the address of the member.
   A member counts the original until it knows of the newer start.  It must know of it when it
   answers: else the original makes further promises, of which the answer says nothing.        *)

Counted(s, i) == i # s /\ ~muted[i] /\ (i \notin heard[s] \/ Without = "start known")

OldGrant(s, i) == \E o \in old[s] :
  /\ Counted(s, i) /\ role[i] = "candidate" /\ s \notin granted[i]
  /\ o.term < term[i] \/ (o.term = term[i] /\ o.vote \in {Nobody, i})
  /\ UpToDate(log[i], o.log)
  /\ granted' = [granted EXCEPT ![i] = @ \cup {s}]
  /\ old' = [old EXCEPT ![s] = {[o EXCEPT !.term = term[i], !.vote = i]}]
  /\ UNCHANGED <<term, vote, log, role, acks, committed, leaders, copy, returns, muted, heard, top, need>>

OldFollow(s, i) == \E o \in old[s] :
  /\ Counted(s, i) /\ role[i] = "leader" /\ o.term <= term[i] /\ log[i] # <<>>
  /\ acks' = acks \cup {[to |-> i, t |-> term[i], from |-> s, upto |-> Len(log[i]), mark |-> 0]}
  /\ old' = [old EXCEPT ![s] = {[o EXCEPT !.term = term[i], !.log = log[i],
                                          !.vote = IF o.term < term[i] THEN Nobody ELSE @]}]
  /\ UNCHANGED <<term, vote, log, role, granted, committed, leaders, copy, returns, muted, heard, top, need>>

----------------------------------------------------------------------------
Next == \/ \E i \in Server : /\ ~muted[i]
                             /\ \/ MayStand(i) /\ Campaign(i)
                                \/ Win(i, granted[i])
                                \/ Propose(i)
                                \/ \E k \in 1..MaxLen : Commit(i, k, acks)
                             /\ UNCHANGED mine
        \/ \E i, j \in Server : /\ ~muted[i] /\ ~muted[j]
                                /\ \/ MayGrant(j, i) /\ Grant(j, i)
                                   \/ Replicate(i, j, Len(log[i]), 0)
                                /\ UNCHANGED mine
        \/ \E s \in Server : Take(s) \/ Return(s) \/ Confirm(s) \/ Recover(s)
        \/ \E s, i \in Server : Answer(s, i) \/ OldGrant(s, i) \/ OldFollow(s, i)
Spec == Init /\ [][Next]_vars

\* The leader of term 1 is no voter any more, one voter has not heard of that term, and Rival stands in the next.
Unheard == CHOOSE s \in Founders : s # Rival /\ s \notin Copied
UnheardInit ==
  /\ term = [s \in Server |-> CASE s = Unheard -> 0 [] s = Rival -> 2 [] OTHER -> 1]
  /\ vote = [s \in Server |-> CASE s = Unheard -> Nobody [] s = Rival -> Rival [] OTHER -> First]
  /\ log = [s \in Server |-> <<>>]
  /\ role = [s \in Server |-> CASE s = First -> "leader" [] s = Rival -> "candidate" [] OTHER -> "follower"]
  /\ granted = [s \in Server |-> IF s = Rival THEN {Rival} ELSE {}]
  /\ acks = {} /\ committed = {} /\ leaders = {<<1, First>>}
  /\ CopyInit
  /\ copy = [s \in Server |-> IF s \in Copied THEN {State(s)} ELSE {}]
UnheardSpec == UnheardInit /\ [][Next]_vars

\* The cluster began with one voter, and the copy is from then.
GrownInit ==
  LET alone == ConfigEntry(1, {Copied})
      grown == ConfigEntry(1, {Server}) IN
  /\ term = [s \in Server |-> 1] /\ vote = [s \in Server |-> First]
  /\ log = [s \in Server |-> <<alone, grown>>]
  /\ role = [s \in Server |-> IF s = First THEN "leader" ELSE "follower"]
  /\ granted = [s \in Server |-> {}] /\ acks = {}
  /\ committed = {[at |-> 1, entry |-> alone, by |-> 1], [at |-> 2, entry |-> grown, by |-> 1]}
  /\ leaders = {<<1, First>>}
  /\ CopyInit
  /\ copy = [s \in Server |-> IF s \in Copied THEN {[term |-> 1, vote |-> s, log |-> <<alone>>, need |-> None]} ELSE {}]
GrownSpec == GrownInit /\ [][Next]_vars

----------------------------------------------------------------------------
(* States that differ only in what cannot matter any more are one state. *)

Live(a) == /\ role[a.to] = "leader" /\ term[a.to] = a.t
           /\ ~\E b \in acks : b.to = a.to /\ b.t = a.t /\ b.from = a.from /\ b.upto > a.upto
Alike == Permutations(Server \ (Copied \cup IF Directed THEN {First, Rival} ELSE {}))
Matters == <<term, vote, log, role, [s \in Server |-> IF role[s] = "candidate" THEN granted[s] ELSE {}],
             {a \in acks : Live(a)}, committed, leaders, mine>>
=============================================================================
