_ogel_with_names() {
	local word=${COMP_WORDS[COMP_CWORD]} before='' what='' name i project=()
	for ((i = 1; i < COMP_CWORD; i++)); do
		case ${COMP_WORDS[i]} in
		-p | --project) ((i + 1 < COMP_CWORD)) && project=(-p "${COMP_WORDS[++i]}") || before+=' -p' ;;
		*) before+=" ${COMP_WORDS[i]}" ;;
		esac
	done
	_ogel "$@"
	[[ $word == -* ]] && return
	case "${before# }" in
	*-p | use | "project url" | "project why" | "project publish" | "project drill" | "project test-restore" | "project limits" | "project delete" | tier\ *) what=projects ;;
	psql | connect | exec | url | why | diagnose | upgrade | rm | *--from | *--branch | *\ -b | compute\ * | "branch delete" | "branch rm" | "branch rename" | "branch reset" | branch\ *protect | "branch expire" | server-log) what=branches ;;
	"replica create" | "replica list" | "replica ls") what=branches ;;
	"psql --replica" | "replica url" | "replica restart" | "replica delete" | "replica rm") what=replicas ;;
	"chaos kill" | "chaos stop" | "chaos resume" | "chaos wipe") what=nodes ;;
	logs | logs\ *) what=logs ;;
	*) return ;;
	esac
	COMPREPLY=()
	while IFS= read -r name; do
		[[ $name == "$word"* ]] && COMPREPLY+=("$(printf %q "$name")")
	done < <("${COMP_WORDS[0]}" names "$what" "${project[@]}" 2>/dev/null)
}
complete -F _ogel_with_names -o bashdefault -o default ogel
