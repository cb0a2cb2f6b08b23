_ogel_names() {
	# Options are no longer among the words here.
	local -a typed=(${(z)LBUFFER}) project all
	local at=${typed[(I)(-p|--project)]}
	((at && at < $#typed)) && project=(-p ${(Q)typed[at + 1]})
	all=(${(f)"$(ogel names $1 $project 2>/dev/null)"})
	compadd -a all
}
_ogel_branches() { _ogel_names branches }
_ogel_projects() { _ogel_names projects }
_ogel_replicas() { _ogel_names replicas }
_ogel_nodes() { _ogel_names nodes }
_ogel_logs() { _ogel_names logs }
