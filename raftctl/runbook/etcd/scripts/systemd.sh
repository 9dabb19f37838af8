#!/bin/sh
# Stops, empties and starts a member of etcd that systemd runs, for raftctl's restarts, rebuilds and restores.
#
# The driver ssh sends this script by itself. For the driver command, install it with etcd-data.sh beside it, as
# docs/etcd-reference.md shows. With RAFTCTL_MEMBER_NAME, every verb refuses on the machine of another member.
#
# etcd's options are read as systemd and etcd read them: from ExecStart, Environment, each EnvironmentFile, or a
# --config-file, which raftctl reads for this script. Only a rebuild edits a file. It sets initial-cluster-state and
# initial-cluster where they are written.
#
#   UNIT               the unit; etcd by default
#   DATA_DIR, WAL_DIR  the directories on this machine, if the options do not show them
#   ENV_FILE           a file of variables that a wrapper around etcd reads by itself
#   RAFTCTL_HAS_DATA   is set by the driver ssh unless the member joins, and keeps `start` from editing
#
# Source: systemd.exec(5); systemd.service(5), "Command lines"; etcd's server/etcdmain/config.go.
set -eu
UNIT=${UNIT:-etcd}
DROP_INS=${DROP_INS:-/etc/systemd/system}
exchange=$(dirname "$0")/etcd-data.sh
in_settings=${OPTIONS_FILE:+ in $OPTIONS_FILE}
newline='
'
settings='' joining=''

fail() {
  echo "$1" >&2
  exit 1
}

property() {
  systemctl show --property="$1" --value "$UNIT"
}

# -- reading the options -----------------------------------------------------------------------------------------------

# Turns the description of a unit or a process into lines of OPTION=VALUE. A value that cannot be known is "?".
# Further lines say where an option is written: OPTION.flags (how often), OPTION.variable, OPTION.file and OPTION.lines.
parse() {
  awk '
    # Splits at blanks outside of quotes.
    function split_words(text, words,    count, i, c, quote, is_open) {
      for (i = 1; i <= length(text); i++) {
        c = substr(text, i, 1)
        if (quote == "" && c ~ /[ \t\n]/) { is_open = 0; continue }
        if (!is_open) { words[++count] = ""; is_open = 1 }
        if (c == "\\") words[count] = words[count] substr(text, ++i, 1)
        else if (c == quote) quote = ""
        else if (quote == "" && c ~ /["\047]/) quote = c
        else words[count] = words[count] c
      }
      return count
    }

    function trimmed(text) {
      gsub(/^[ \t\r]+|[ \t\r]+$/, "", text)
      return text
    }

    function assign(pair,    at) {
      if ((at = index(pair, "="))) variables[substr(pair, 1, at - 1)] = substr(pair, at + 1)
    }

    function absolute(path) {
      if (path == "" || path == "?" || path ~ /^\//) return path
      return folder ~ /^\// ? (folder == "/" ? "" : folder) "/" path : "?"
    }

    # A value continues on the next line inside quotes, or after a backslash. A quote counts only at its beginning.
    function read_variables(file,    line, number, first, name, value, kept, quote, is_bare, c) {
      while ((getline line < file) > 0) {
        first = ++number
        sub(/\r$/, "", line)
        if (line ~ /\r/) is_unclear = 1 # systemd ends a line there
        if (line !~ /^[ \t]*[A-Za-z_][A-Za-z0-9_]*[ \t]*=/) continue
        name = trimmed(substr(line, 1, index(line, "=") - 1))
        line = substr(line, index(line, "=") + 1)
        value = quote = ""
        kept = is_bare = 0
        while (line != "" || quote != "") {
          if (line == "" || (line == "\\" && quote != "\047")) {
            if (line == "") value = value "\n"
            if ((getline line < file) <= 0) break
            sub(/\r$/, "", line)
            number++
            continue
          }
          c = substr(line, 1, 1)
          line = substr(line, 2)
          if (c == quote) quote = ""
          else if (quote == "" && !is_bare && c ~ /["\047]/) quote = c
          else if (quote == "" && c ~ /[ \t]/) value = value (is_bare ? c : "")
          else {
            if (c == "\\" && (quote == "" || (quote == "\"" && line ~ /^["\\`$]/))) {
              c = substr(line, 1, 1)
              line = substr(line, 2)
            }
            value = value c
            kept = length(value)
            is_bare = quote == ""
          }
        }
        variables[name] = substr(value, 1, kept)
        file_of[name] = file
        lines_of[name] = first " " number
        if (name ~ /^ETCD_/) own_file = file
      }
      close(file)
    }

    # systemd replaces ${NAME} inside a word. A shell around etcd replaces $NAME too, and may know further variables.
    function expanded(word,    done, name) {
      while (match(word, is_wrapped ? "[$]([{][A-Za-z0-9_]+[}]|[A-Za-z0-9_]+)" : "[$]([{][A-Za-z0-9_]+[}]|[$])")) {
        name = substr(word, RSTART + 1, RLENGTH - 1)
        done = done substr(word, 1, RSTART - 1)
        word = substr(word, RSTART + RLENGTH)
        gsub(/[{}]/, "", name)
        if (name in variables) done = done variables[name]
        else if (name == "$" || is_wrapped) done = done "$"
      }
      return done word
    }

    # Appends the words that follow the program to `arguments`. `whole` names the variable that is the value in a word,
    # and `among` names the variable that holds the word beside other words.
    function read_command(text,    words, count, i, j, program, name, parts, size) {
      count = is_wrapped ? split_words(text, words) : split(text, words, /[ ]/)
      for (i = count; i >= 1; i--)
        if (words[i] ~ /^([^-].*\/|\/)?etcd[-_.:v0-9]*$/ && (words[i - 1] !~ /^-[^=]*$/ || words[i - 1] ~ /^-(-|[a-z]*c)$/)) program = i
      has_other_name = count && !program # a wrapper may pass its flags on, but --name may be that of a container
      for (i = program + 1; i <= count; i++) {
        name = words[i]
        sub(/^-[^=]*=/, "", name)
        if (name ~ /^[$][{]?[A-Za-z0-9_]+[}]?$/) gsub(/[${}]/, "", name)
        else name = ""
        if (words[i] == "$" name || (is_wrapped && words[i] == "${" name "}")) {
          size = (name in variables) ? split_words(variables[name], parts) : 0
          for (j = 1; j <= size; j++) {
            arguments[++total] = parts[j]
            among[total] = whole[total] = name
          }
        } else {
          arguments[++total] = expanded(words[i])
          whole[total] = name
        }
      }
    }

    # systemctl shows no quotes. etcd takes nothing but options, so a further word belongs to the value before it.
    function read_flags(    i, name, value, holder) {
      for (i = 1; i <= total; i++) {
        if (arguments[i] !~ /^--?[a-z]/) continue
        name = arguments[i]
        sub(/^--?/, "", name)
        holder = among[i]
        value = "true"
        if (index(name, "=")) {
          value = substr(name, index(name, "=") + 1)
          sub(/=.*/, "", name)
        } else if (i < total && arguments[i + 1] !~ /^--?[a-z]/) value = arguments[++i]
        while (!is_wrapped && i < total && arguments[i + 1] !~ /^--?[a-z]/) value = value " " arguments[++i]
        if (name == "name" && has_other_name) continue
        options[name] = is_wrapped && value ~ /[$`]/ ? "?" : value
        flags[name]++
        variable[name] = (whole[i] in variables) && variables[whole[i]] == value ? whole[i] : ""
        place[name] = file_of[variable[name] != "" ? variable[name] : holder]
        lines[name] = lines_of[variable[name]]
      }
    }

    function say(key, value) {
      if (value != "") print key "=" (index(value, "\n") ? "?" : value)
    }

    { value = substr($0, length($1) + 2) }
    $1 == "wrapped" { is_wrapped = 1 }
    $1 == "folder" { folder = value }
    $1 == "command" { command = value }
    $1 == "argument" { arguments[++total] = value }
    $1 == "variable" { assign(value) }
    $1 == "variables" { count = split_words(value, pairs); for (i = 1; i <= count; i++) assign(pairs[i]) }
    $1 == "file" { read_variables(value) }
    $1 == "config" { known_config = value }
    $1 == "setting" { at = index(value, "="); settings[substr(value, 1, at - 1)] = substr(value, at + 1) }

    END {
      split("name data-dir wal-dir config-file initial-advertise-peer-urls advertise-client-urls initial-cluster " \
        "initial-cluster-state discovery discovery-srv discovery-endpoints force-new-cluster", names)
      for (i in names) {
        wanted[name = names[i]] = 1
        key = "ETCD_" toupper(name)
        gsub(/-/, "_", key)
        if (key in variables) options[name] = variables[key]
        variable[name] = key
        place[name] = file_of[key] != "" ? file_of[key] : own_file
        lines[name] = lines_of[key]
      }
      read_command(command)
      read_flags()
      if ((config = absolute(options["config-file"])) != "") { # etcd then ignores all flags and variables
        for (name in wanted) {
          flags[name] = variable[name] = place[name] = lines[name] = ""
          options[name] = config == known_config ? settings[name] : "?"
        }
        options["config-file"] = config
      }
      if (is_unclear) options["data-dir"] = options["wal-dir"] = "?"
      if (!is_wrapped && options["name"] == "") options["name"] = "default"
      if (!is_wrapped && options["data-dir"] == "") options["data-dir"] = options["name"] == "?" ? "?" : options["name"] ".etcd"
      for (name in wanted) {
        say(name, name ~ /-dir$/ ? absolute(options[name]) : options[name])
        say(name ".flags", flags[name])
        say(name ".variable", variable[name])
        say(name ".file", place[name])
        say(name ".lines", lines[name])
      }
    }'
}

# Prints a value of the unit's options, or of other ones: get KEY [OPTIONS]
get() {
  text=$newline${2-$options}
  rest=${text#*"$newline$1="}
  [ "$rest" = "$text" ] || printf '%s\n' "${rest%%"$newline"*}"
}

is_etcd() {
  printf '%s\n' "${1##*/}" | grep -qE '^etcd[-_.v0-9]*$'
}

# Prints a line for each file of variables, in systemd's order. A name may have wildcards.
list_files() {
  property EnvironmentFiles | sed -nE 's/^(.*) \(ignore_errors=(yes|no)\)$/\2 \1/p' | while read -r is_optional pattern; do
    IFS=$newline
    for file in $pattern; do
      if [ -f "$file" ]; then
        echo "file $file"
      elif [ "$is_optional" = no ]; then
        echo "missing $file"
      fi
    done
    unset IFS
  done
}

# Sets options, command, is_wrapped and missing. They describe the next start, so the member need not run.
read_unit() {
  command=$(property ExecStart | sed -n 's/^.* argv\[\]=\(.*\) ; ignore_errors=.*/\1/p' | tail -n 1)
  program=$(command -v "${command%% *}") || program=${command%% *}
  is_wrapped=yes
  if is_etcd "$program" && [ "$(head -c 2 "$program" 2> /dev/null | tr -d '\0')" != '#!' ]; then
    is_wrapped=
  fi
  files=$(list_files)
  if [ -n "$is_wrapped" ]; then
    case $command in */etc/default/etcd*) : "${ENV_FILE:=/etc/default/etcd}" ;; esac
    case $files$newline in *" ${ENV_FILE:-}$newline"*) ;; *) files=$files${ENV_FILE:+${newline}file $ENV_FILE} ;; esac
  fi
  missing=$(printf '%s\n' "$files" | sed -n 's/^missing //p' | head -n 1)
  folder=$(property WorkingDirectory)
  folder=${folder#[!/~]}
  [ "$folder" != "~" ] || folder=$(getent passwd "$(property User | grep . || echo root)" | cut -d : -f 6)
  options=$(printf '%s\n' "${is_wrapped:+wrapped}" "folder ${folder:-/}" "command ${command:-etcd \$DAEMON_ARGS}" \
    "variables $(property Environment)" "$files" "$settings" | parse)
}

# Sets process to the directory of the running etcd in /proc, and running to its options. Both may be empty.
read_process() {
  process='' running=''
  main=$(property MainPID)
  case $main in "" | 0 | *[!0-9]*) main= && return ;; esac
  # shellcheck disable=SC2013 # the file has words
  for pid in "$main" $(cat "/proc/$main/task/$main/children" 2> /dev/null); do
    if is_etcd "$(tr '\0' '\n' 2> /dev/null < "/proc/$pid/cmdline" | head -n 1)"; then
      process=/proc/$pid
      running=$({
        printf '%s\n' "$settings" "folder $(readlink "$process/cwd")"
        tr '\0\n' '\n ' < "$process/environ" | sed -n 's/^ETCD_/variable &/p'
        tr '\0\n' '\n ' < "$process/cmdline" | sed '1d; s/^/argument /'
      } 2> /dev/null | parse)
      return
    fi
  done
}

# Sets answer to what raftctl has read in a file, or else sends it the file and fails: ask_raftctl KIND FILE [ARGUMENT]
# raftctl then repeats the command, with the answer in the first line of its input (raftctl/runbook/etcd/script_files.py).
ask_raftctl() {
  sum=$(sha256sum < "$2")
  # shellcheck disable=SC2016 # the inner shell expands it
  if [ -t 0 ] || ! answer=$(timeout 20 sh -c 'read -r sum rest && [ "$sum  -" = "$1" ] && echo "$rest"' - "$sum"); then
    printf 'raftctl: read-%s=%s %s\n' "$1" "$(base64 < "$2" | tr -d '\n')" "${3:-}"
    fail "raftctl must read $2 first"
  fi
}

# Completes options and running from the --config-file, and sets joining to its edited text in base64: read_config MEMBERS
read_config() {
  config=$(get config-file)
  config=${config:-$(get config-file "$running")}
  [ -f "$config" ] && [ -r "$config" ] || return 0
  ask_raftctl config "$config" "$1"
  settings="config $config$newline$(echo "${answer%% *}" | base64 -d | sed 's/^/setting /')"
  case $answer in *" "*) joining=${answer#* } ;; esac
  read_unit
  read_process
}

# Fails on the machine of another member. Only the process may show the options of a wrapper. Such a member is
# therefore unknown while it is stopped, and then it may be started, but its data is left alone.
identify() {
  known=$options is_anonymous=
  case $(get name)$(get initial-advertise-peer-urls)$(get advertise-client-urls) in *[!?]*) ;; *)
    printf '%s\n' "$command" | grep -qi 'advertise.*//' || known=$running is_anonymous=yes
    ;;
  esac
  [ -n "${RAFTCTL_MEMBER_NAME:-}" ] || { is_anonymous= && [ -e "$exchange" ]; } || return 0
  [ -z "$is_anonymous" ] || [ -n "$main" ] || return 0
  urls="advertise-peer-urls=$(get initial-advertise-peer-urls "$known"),$(get advertise-client-urls "$known")"
  printf '%s\n' "${is_wrapped:+$command} $urls" | sh "$exchange" identify "$(get name "$known" | grep -vx '?')"
}

# -- the conditions of each job ----------------------------------------------------------------------------------------

# Sets data and wal, and unknown to the reason why they cannot be relied on.
find_directories() {
  data=${DATA_DIR:-$(get data-dir)} wal=${WAL_DIR:-$(get wal-dir)} unknown=
  wal=${wal%/}
  if printf '%s\n' "$command" | grep -qE '(^|[/ ])(docker|podman|nerdctl|ctr|rkt) '; then # a flag has a container's path
    [ -n "${DATA_DIR:-}" ] || [ -z "$(get data-dir.flags)$(get config-file)" ] || data="?"
    [ -n "${WAL_DIR:-}" ] || [ -z "$wal" ] || [ -z "$(get wal-dir.flags)$(get config-file)" ] || wal="?"
  fi
  for sign in /var/lib/etcd/member /var/lib/etcd/retired-*; do
    [ ! -e "$sign" ] || : "${data:=/var/lib/etcd}"
  done
  database=$(open_file '*/member/snap/db')
  if [ -n "$is_anonymous" ]; then
    unknown="$UNIT does not show etcd's options: if a file has them as variables, set ENV_FILE$in_settings"
  elif [ -n "$missing" ] && [ -z "${DATA_DIR:-}" ]; then
    unknown="$UNIT needs $missing, which does not exist"
  elif [ "${data:-?}" = "?" ]; then
    unknown="$UNIT does not show etcd's data directory: set DATA_DIR$in_settings"
  elif [ "$wal" = "?" ]; then
    unknown="$UNIT does not show etcd's --wal-dir: set WAL_DIR$in_settings"
  elif [ -n "$database" ] && ! is_same "$database" "$data/member/snap/db"; then
    unknown="etcd runs with $(readlink "$database"), not in $data: correct the unit, or set DATA_DIR$in_settings"
  elif [ -n "$(open_file '*.wal')" ] && ! has_log "${wal:-$data/member/wal}"; then
    unknown="etcd runs with a log that is not in ${wal:-$data}: correct the unit, or set WAL_DIR$in_settings"
  fi
}

# Prints a link to a file that the running etcd has open, and that is not deleted: open_file PATTERN
open_file() {
  [ -z "$process" ] || find "$process/fd" -lname "$1" 2> /dev/null | head -n 1
}

is_same() {
  [ "$(stat -L -c %d:%i "$1" 2> /dev/null)" = "$(stat -L -c %d:%i "$2" 2> /dev/null)" ]
}

has_log() {
  ls "$1"/*.wal > /dev/null 2>&1
}

# Fails unless the unit can start as a member. Every job needs that.
check_start() {
  [ "$(property LoadState)" != masked ] || fail "systemd cannot start $UNIT: unmask it, or set UNIT$in_settings"
  case $(get force-new-cluster) in [1tTyY]* | [oO][nN])
    fail "$UNIT would start as a cluster of its own: remove the option force-new-cluster"
    ;;
  esac
  [ -z "$is_wrapped" ] && [ -z "$(property ExecStartPre)" ] || return 0 # these may prepare what is missing
  for file in "$missing" "$(get config-file)"; do
    [ -z "$file" ] || [ -e "$file" ] || [ -e "$process/root$file" ] || fail "$UNIT cannot start without $file"
  done
  log=$(get wal-dir)
  log=${log:-$(get data-dir)/member/wal}
  case $log in /*)
    if [ -n "$(open_file '*.wal*')" ] && ! has_log "$process/root$log" && ! has_log "$log"; then
      echo "raftctl: cannot-restart=$UNIT would start empty, because there is no log in $log"
    fi
    ;;
  esac
}

# Reports a directory that the unit's user can neither write nor create, as on a new volume: check_access DIRECTORY...
# A unit that prepares its directories, or that has more rights than its user, is not judged.
check_access() {
  user=$(property User) group=$(property Group)
  [ -n "$user" ] || return 0
  [ -z "$(property ExecStartPre,StateDirectory,SupplementaryGroups,AmbientCapabilities)" ] || return 0
  for folder; do
    nearest=$folder
    while [ ! -e "$nearest" ]; do nearest=$(dirname "$nearest"); done
    # shellcheck disable=SC2016
    runuser -u "$user" ${group:+-g "$group"} -- sh -c '[ -w "$1" ] || echo "$2"' sh "$nearest" \
      "raftctl: cannot-write=the user $user cannot write to $folder" 2> /dev/null || true
  done
}

# Prints why an empty member would not join with a new initial-cluster, wherever that option is written.
why_no_list() {
  for option in discovery discovery-srv discovery-endpoints; do
    [ -z "$(get $option)" ] || { echo "$UNIT takes its members from the option $option" && return; }
  done
  [ -n "$is_wrapped" ] && [ -n "$running" ] || return 0
  for key in config-file initial-cluster.flags initial-cluster-state.flags discovery discovery-srv discovery-endpoints; do
    if [ -n "$(get $key "$running")" ] && [ -z "$(get $key)" ]; then
      echo "etcd gets the option ${key%.flags} from $program, which raftctl does not edit"
      return
    fi
  done
}

# Reports what keeps a rebuild or a restore from working, or else the files that a rebuild changes.
report() {
  if [ -n "$unknown" ]; then
    printf 'raftctl: %s=%s\n' cannot-load "$unknown" cannot-join "$unknown"
    return
  fi
  why_no_list | sed 's/^/raftctl: cannot-join=/'
  for option in initial-cluster initial-cluster-state; do
    [ "$(get $option)" != existing ] || continue
    find_place $option
    if [ -n "$is_in_unit" ] && [ "$(property NeedDaemonReload)" = yes ]; then
      echo "raftctl: cannot-join=the files of $UNIT have changed since systemd read them: run systemctl daemon-reload"
    elif [ -n "$obstacle" ]; then
      echo "raftctl: cannot-join=$obstacle"
    else
      echo "raftctl: changes=$file"
    fi
  done
}

# -- editing, for a rebuild --------------------------------------------------------------------------------------------

# Succeeds if a value means the same inside and outside of quotes, in every kind of file.
is_plain() {
  case $1 in "" | *[!]A-Za-z0-9._:/=,@+[-]*) return 1 ;; esac
}

# Prints a file with another value for the option of find_place. Fails if the file does not have the present value.
# replace_word FILE VALUE
replace_word() {
  before="(^|[ \t\n\"'=])--?$option(=|[ \t\r\n\\\\]+)"
  [ -z "$variable" ] || before="[ \t\n\"'=]$variable="
  BEFORE=$before OLD=$(get "$option") NEW=$2 awk '
    { rest = rest $0 "\n" }
    END {
      before = ENVIRON["BEFORE"] "[\"\047\\\\]*"
      gsub(/\\t/, "\t", before); gsub(/\\r/, "\r", before); gsub(/\\n/, "\n", before)
      old = ENVIRON["OLD"]
      while (match(rest, before)) {
        done = done substr(rest, 1, RSTART + RLENGTH - 1)
        rest = substr(rest, RSTART + RLENGTH)
        if (done ~ /(^|\n)[ \t]*[#;][^\n]*$/ || index(rest, old) != 1) continue
        if (substr(rest, length(old) + 1, 1) !~ /[ \t\r\n"\047\\]/) continue
        done = done ENVIRON["NEW"]
        rest = substr(rest, length(old) + 1)
        is_found = 1
      }
      printf "%s", done rest
      exit !is_found
    }' "$1"
}

# Prints the file of find_place with a line in place of those of its option, or else at its end: replace_lines LINE
replace_lines() {
  LINE=$1 awk -v lines="$(get "$option.lines")" '
    BEGIN { split(lines, range, " ") }
    NR == range[1] { print ENVIRON["LINE"] (/\r$/ ? "\r" : "") }
    NR < range[1] + 0 || NR > range[2] + 0 { print; last = $0 }
    END { if (lines == "") print (last ~ /\\$/ ? "\n" : "") ENVIRON["LINE"] }' "$file"
}

# Finds where an option is to be set: find_place OPTION
# Sets option, variable, file, form and is_in_unit, and obstacle to the reason why the option cannot be set.
find_place() {
  option=$1 variable=$(get "$1.variable") file=$(get "$1.file") obstacle='' is_in_unit=''
  if [ -n "$(get config-file)" ]; then
    form=yaml file=$(get config-file)
    [ -n "$joining" ] || obstacle="raftctl cannot set the option $1 in $file"
  elif [ "$(get "$1.flags" | grep . || echo 1)" != 1 ]; then
    obstacle="$UNIT has --$1 more than once"
  elif [ -n "$file" ] && [ -n "$variable" ]; then
    form=variable
  elif [ -z "$(get "$1")$(get "$1.flags")" ]; then
    form=drop-in file=$DROP_INS/$(property Id).d/raftctl-join.conf is_in_unit=yes
    [ -z "$is_wrapped" ] || obstacle="$UNIT does not show where etcd gets the option $1"
  else
    form=word
    find_word
  fi
  [ -z "$obstacle" ] || return 0
  file=$(readlink -m "$file")
  nearest=$(dirname "$file")
  while [ ! -e "$nearest" ]; do nearest=$(dirname "$nearest"); done
  if [ ! -w "$nearest" ] || { [ -e "$file" ] && [ ! -w "$file" ]; }; then
    obstacle="$file cannot be changed by $(id -un)"
  elif [ "${file#/run/}" != "$file" ] && [ "$file" != "${ENV_FILE:-}" ]; then
    obstacle="the option $1 belongs into $file, which does not outlast a reboot"
  fi
}

# Sets file to the last file that has the present value in one piece.
find_word() {
  candidates=$file file=
  if [ -z "$candidates" ]; then
    is_in_unit=yes
    candidates=$(property FragmentPath)$newline$(property DropInPaths | sed 's# "*/#\n/#g' | tr -d '"')
  fi
  while read -r candidate; do
    if [ -f "$candidate" ] && is_plain "$(get "$option")" && replace_word "$candidate" - > /dev/null; then
      file=$candidate
    fi
  done << END
$candidates
END
  [ -n "$file" ] || obstacle="$UNIT puts the value of $option together from parts, so raftctl does not edit it"
}

# Prints the file of find_place with a new value.
edited() {
  quoted=\"$(printf '%s\n' "$1" | sed 's/["\\]/\\&/g')\"
  case $form in
  yaml) echo "$joining" | base64 -d ;;
  variable) replace_lines "$variable=$(printf '%s\n' "$quoted" | sed 's/[$`]/\\&/g')" ;;
  word) is_plain "$1" && replace_word "$file" "$1" ;;
  drop-in) is_plain "$1" && { cat "$file" 2> /dev/null || echo '[Service]'; } && echo "Environment=$variable=$1" ;;
  esac
}

# Succeeds if an option has a value. The order of a list does not matter: has_value OPTION VALUE
has_value() {
  [ "$(get "$1" | tr , '\n' | sort)" = "$(printf '%s\n' "$2" | tr , '\n' | sort)" ]
}

# Sets an option for all later starts, and reads it back. The file is replaced in one step: set_option OPTION VALUE
set_option() {
  find_place "$1"
  if [ -n "$is_in_unit" ] && [ "$(property NeedDaemonReload)" = yes ]; then # an interrupted call may have edited it
    systemctl daemon-reload
    read_unit
    find_place "$1"
  fi
  ! has_value "$1" "$2" || return 0
  [ -z "$obstacle" ] || fail "$obstacle: set $1 to $2 by hand"
  new=$(dirname "$file")/.raftctl-new-${file##*/}~
  trap 'rm -f "$new"' EXIT
  (umask 022 && mkdir -p "$(dirname "$file")" && if [ -e "$file" ]; then cp -a "$file" "$new"; else : > "$new"; fi)
  edited "$2" > "$new" || fail "$file cannot be edited: set $1 to $2 by hand"
  sync "$new"
  mv "$new" "$file"
  sync "$(dirname "$file")"
  echo "set $1 in $file"
  [ "$form" != yaml ] || return 0 # raftctl has read it back
  [ -z "$is_in_unit" ] || systemctl daemon-reload
  read_unit
  has_value "$1" "$2" || fail "the edit has no effect on $UNIT: set $1 to $2 by hand"
}

# Moves a directory away, if it is there: retire FROM TO
# It is not shared through etcd-data.sh, because a wipe must work where that file is missing or older.
retire() {
  if [ -e "$1" ]; then
    mv "$1" "$2"
    echo "moved $1 to $2"
  else
    echo "there is no $1"
  fi
}

# -- the verbs ---------------------------------------------------------------------------------------------------------

case ${1:-} in
check | stop | wipe | start | load | restore | delete) ;;
*)
  echo "usage: $0 check | stop | wipe | start INITIAL-CLUSTER | load RETIRED | restore RETIRED | delete RETIRED" >&2
  exit 2
  ;;
esac
[ "$(property LoadState)" != not-found ] || fail "systemd has no unit $UNIT on this machine: set UNIT$in_settings"
read_unit
read_process
if [ "$1" = start ]; then read_config "${2:-}"; else read_config ''; fi
identify
find_directories

case $1 in
check)
  check_start
  report
  [ -z "$unknown" ] || exit 0
  check_access "$data" ${wal:+"$(dirname "$wal")"}
  [ ! -e "$exchange" ] || exec sh "$exchange" check - "$data" "$wal"
  echo "raftctl: cannot-load=there is no $exchange: install it"
  df -Pk "$data" 2> /dev/null | awk 'NR == 2 { print "raftctl: free-kib=" $(NF - 2) }'
  ;;
stop)
  (report) || true # for a context without the command `check`
  systemctl stop "$UNIT"
  ;;
wipe)
  [ -z "$unknown" ] || fail "$unknown"
  now=$(date -u +%Y%m%dT%H%M%SZ)
  if [ -e "$data/member/snap/db" ] && command -v flock > /dev/null; then
    flock --wait 2 "$data/member/snap/db" true || fail "etcd is running on $data"
  fi
  set_option initial-cluster-state existing # first, so that the empty member forms no cluster after a reboot
  if [ -n "$wal" ]; then
    retire "$wal" "$wal.retired-$now"
  fi
  retire "$data/member" "$data/retired-$now"
  ;;
load | restore | delete)
  [ -z "$unknown" ] || fail "$unknown"
  exec sh "$exchange" "$1" "${2:-}" "$data" "$wal"
  ;;
start)
  # With a log, etcd ignores both options. Without one, they decide which cluster it is in.
  if [ -n "${2:-}" ] && [ -z "${RAFTCTL_HAS_DATA:-}$unknown$(why_no_list)" ] && ! has_log "${wal:-$data/member/wal}"; then
    set_option initial-cluster-state existing
    set_option initial-cluster "$2"
  fi
  systemctl reset-failed "$UNIT" || true # one that kept crashing is not started otherwise
  systemctl start --no-block "$UNIT"
  ;;
esac
