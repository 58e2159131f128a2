"""Optimizers (from optax) and learning-rate schedules.

A scenario's `optimizer` names a factory in `plain`, `adaptive`, `orthogonal` or `averaged`, which returns an
`Optimizer`; `pytorch` builds one from a `torch.optim` object instead. The optimizer turns a gradient into a direction,
with the per-array settings of `arrays`. `Task.apply` scales the direction by the learning rate and by the factor of a
schedule from `learning_rates`. Read `base` first.
"""

from psgdsim.core.optimizers.adaptive import adadelta as adadelta
from psgdsim.core.optimizers.adaptive import adafactor as adafactor
from psgdsim.core.optimizers.adaptive import adagrad as adagrad
from psgdsim.core.optimizers.adaptive import adam as adam
from psgdsim.core.optimizers.adaptive import adamw as adamw
from psgdsim.core.optimizers.adaptive import lamb as lamb
from psgdsim.core.optimizers.adaptive import rmsprop as rmsprop
from psgdsim.core.optimizers.averaged import schedule_free as schedule_free
from psgdsim.core.optimizers.base import LearningRate as LearningRate
from psgdsim.core.optimizers.base import LearningRateSchedule as LearningRateSchedule
from psgdsim.core.optimizers.base import Optimizer as Optimizer
from psgdsim.core.optimizers.base import in_float32 as in_float32
from psgdsim.core.optimizers.base import optimizers as optimizers
from psgdsim.core.optimizers.base import register_optimizer as register_optimizer
from psgdsim.core.optimizers.base import register_schedule as register_schedule
from psgdsim.core.optimizers.base import schedules as schedules
from psgdsim.core.optimizers.learning_rates import constant as constant
from psgdsim.core.optimizers.learning_rates import cosine as cosine
from psgdsim.core.optimizers.learning_rates import inverse_time as inverse_time
from psgdsim.core.optimizers.learning_rates import linear_decay as linear_decay
from psgdsim.core.optimizers.learning_rates import step_decay as step_decay
from psgdsim.core.optimizers.learning_rates import warmup as warmup
from psgdsim.core.optimizers.orthogonal import muon as muon
from psgdsim.core.optimizers.plain import lion as lion
from psgdsim.core.optimizers.plain import momentum as momentum
from psgdsim.core.optimizers.plain import sgd as sgd
from psgdsim.core.optimizers.plain import signum as signum
